// Shows the page anew every two seconds, as the node writes it. Without this script the browser loads it every ten seconds.
const main = document.querySelector("main");
async function refresh() {
  try {
    const answer = await fetch(".", { signal: AbortSignal.timeout(5000) });
    const page = new DOMParser().parseFromString(await answer.text(), "text/html");
    const now = page.querySelector("main").childNodes;
    // Whoever marks a text wants to copy it.
    if (getSelection().isCollapsed) main.replaceChildren(...now);
    document.title = page.title;
    main.className = "";
  } catch {
    main.className = "old";
    main.querySelector("[role=status]").textContent = "the node does not answer: this is how it was";
    main.querySelector("[role=status]").className = "bad";
  }
  setTimeout(refresh, 2000);
}
setTimeout(refresh, 2000);
