(() => {
  const tip = document.createElement("div");
  tip.className = "tip";
  tip.hidden = true;
  document.body.append(tip);
  // Finds the nearest ancestor with a title. The title moves into the tooltip, so that the browser does not show a
  // second one.
  const named = start => {
    for (let at = start; at; at = at.parentElement) {
      if (at.tip) return at;
      if (at.tagName === "svg") return null;
      const first = at.firstElementChild;
      if (first ? first.tagName === "title" : false) {
        at.tip = first.textContent;
        at.setAttribute("aria-label", at.tip);
        first.remove();
        return at;
      }
    }
    return null;
  };
  const show = event => {
    const at = event.target.closest ? event.target.closest("svg") : null;
    const found = at ? named(event.target) : null;
    tip.hidden = !found;
    if (!found) return;
    tip.textContent = found.tip;
    tip.style.left = Math.max(4, Math.min(event.clientX + 14, innerWidth - tip.offsetWidth - 8)) + "px";
    tip.style.top = Math.min(event.clientY + 18, innerHeight - tip.offsetHeight - 8) + "px";
  };
  document.addEventListener("pointermove", show);
  document.addEventListener("pointerdown", show);
  document.addEventListener("scroll", () => { tip.hidden = true; });
})();
