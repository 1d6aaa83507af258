// @ts-check
// Keeps a page current. The server renders and escapes everything, and pages work without this.
//
//   data-refresh   the element's content is replaced by that of a new response
//   data-tail=URL  the element's list gets the new records of URL, whose response names the next URL
"use strict";

const REFRESH_MS = 5000;
const TAIL_MS = 1000;
const TAIL_RECORDS_MAX = 200;

/**
 * @param {HTMLElement} live
 * @returns {Promise<void>}
 */
async function update(live) {
  const response = await fetch(live.dataset.tail ?? location.href);
  // The session has ended, or an ACL was revoked: the page says which.
  if (response.status === 403) return location.reload();
  const page = new DOMParser().parseFromString(await response.text(), "text/html");
  const next = page.getElementById(live.id);
  if (!next) throw new Error(`status ${response.status}`);
  if (live.dataset.tail === undefined) return live.replaceChildren(...next.childNodes);
  live.dataset.tail = next.dataset.tail;
  live.prepend(...next.children);
  while (live.children.length > TAIL_RECORDS_MAX) live.lastElementChild?.remove();
}

/**
 * @param {HTMLElement} live
 * @returns {Promise<void>}
 */
async function keepCurrent(live) {
  const isTail = live.dataset.tail !== undefined;
  for (;;) {
    await new Promise((resolve) => setTimeout(resolve, isTail ? TAIL_MS : REFRESH_MS));
    const isInUse = getSelection()?.isCollapsed === false || live.matches(":has(:focus-visible)");
    if (document.hidden || (isInUse && !isTail)) continue;
    const isCurrent = await update(live).then(() => true, () => false);
    document.getElementById("stale")?.toggleAttribute("hidden", isCurrent);
  }
}

const element = document.querySelector("[data-refresh], [data-tail]");
if (element instanceof HTMLElement) keepCurrent(element);
