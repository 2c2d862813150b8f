// Refreshes the page every two seconds. Without this script, the browser reloads it every ten seconds.
const main = document.querySelector("main");
async function refresh() {
  try {
    const answer = await fetch(".", { signal: AbortSignal.timeout(5000) });
    const page = new DOMParser().parseFromString(await answer.text(), "text/html");
    const now = page.querySelector("main").childNodes;
    // Replacing the content would clear a selection that the user wants to copy.
    if (getSelection().isCollapsed) main.replaceChildren(...now);
    document.title = page.title;
    main.className = "";
  } catch {
    main.className = "old";
    main.querySelector("[role=status]").textContent = "not responding; showing the last known state";
    main.querySelector("[role=status]").className = "bad";
  }
  setTimeout(refresh, 2000);
}
setTimeout(refresh, 2000);
