// @ts-check
// Keeps a page current. The server renders and escapes everything, and pages work without this.
//
//   data-refresh     the element's content is replaced by that of a new response
//   data-tail=URL    the element's list gets the new records of URL, whose response names the next URL
//   data-search=URL  the search continues at URL, until a page of records is found
//   data-save=URL    the button saves the records of URL and of the pages after it
"use strict";

const REFRESH_MS = 5000;
const TAIL_MS = 1000;
const TAIL_RECORDS_MAX = 200;
const SEARCH_RECORDS = 50;
const SAVED_RECORDS_MAX = 10000;
const SAVED_CHARACTERS_MAX = 64 << 20;

/**
 * @param {string} url
 * @returns {Promise<Document>}
 */
async function load(url) {
  const response = await fetch(url);
  // The session has ended, or an ACL was revoked: the page says which.
  if (response.status === 403) location.reload();
  return new DOMParser().parseFromString(await response.text(), "text/html");
}

/**
 * @param {HTMLElement} live
 * @returns {Promise<void>}
 */
async function update(live) {
  const page = await load(live.dataset.tail ?? location.href);
  const next = page.getElementById(live.id);
  if (!next) throw new Error("the page has failed");
  if (live.dataset.tail === undefined) return live.replaceChildren(...next.childNodes);
  live.dataset.tail = next.dataset.tail;
  document.getElementById("notices")?.replaceChildren(...page.querySelectorAll("#notices > *"));
  live.prepend(...next.children);
  // A record that the user has opened stays.
  [...live.querySelectorAll(":scope > :not([open])")].slice(TAIL_RECORDS_MAX).forEach((row) => row.remove());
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

/**
 * Shows the notices that the page does not have yet.
 * @param {Element[]} added
 * @returns {void}
 */
function addNotices(added) {
  const notices = document.getElementById("notices");
  const known = new Set([...(notices?.children ?? [])].map((notice) => notice.textContent));
  notices?.append(...added.filter((notice) => !known.has(notice.textContent)));
}

/**
 * Adds the results of the next page, and returns whether the search should go on.
 * @param {HTMLElement} records
 * @param {HTMLElement} more
 * @returns {Promise<boolean>}
 */
async function searchOnce(records, more) {
  const page = await load(more.dataset.search ?? "");
  const next = page.getElementById(more.id);
  addNotices([...page.querySelectorAll("#notices > *, .problem")]);
  if (!next) return false;
  records.append(...(page.getElementById(records.id)?.children ?? []));
  more.replaceChildren(...next.childNodes);
  more.dataset.search = next.dataset.search ?? "";
  more.querySelector("b")?.replaceChildren(String(records.children.length));
  return more.dataset.search !== "" && records.children.length < SEARCH_RECORDS;
}

/**
 * @param {HTMLElement} records
 * @param {HTMLElement} more
 * @param {HTMLElement} stop
 * @returns {Promise<void>}
 */
async function search(records, more, stop) {
  stop.hidden = false;
  stop.addEventListener("click", () => (stop.hidden = true));
  more.ariaBusy = "true";
  while (!stop.hidden && (await searchOnce(records, more).catch(() => false)));
  stop.hidden = true;
  more.ariaBusy = "false";
}

/**
 * @param {string} url
 * @returns {Promise<{records: object[], next?: string, notices: string[], has_gaps: boolean, is_backward: boolean}>}
 */
async function exportedPage(url) {
  const response = await fetch(url);
  const page = await response.json();
  if (!response.ok) throw new Error(page.message);
  return page;
}

/**
 * @param {HTMLElement} button
 * @returns {Promise<string>} what was saved
 */
async function save(button) {
  /** @type {string[]} */
  const lines = [];
  let [url, size, hasGaps, isBackward] = [button.dataset.save, 0, false, false];
  /** @type {(text: string) => void} */
  const warn = (text) =>
    addNotices([Object.assign(document.createElement("p"), { className: "notice warn", textContent: text.replaceAll("`", "") })]);
  while (url && button.ariaBusy === "true" && lines.length < SAVED_RECORDS_MAX && size < SAVED_CHARACTERS_MAX) {
    const page = await exportedPage(url).catch((error) => {
      if (lines.length === 0) throw error;
      warn(`Save stopped early: ${error.message}`);
    });
    if (!page) break;
    const added = page.records.map((record) => `${JSON.stringify(record)}\n`);
    lines.push(...added);
    size += added.reduce((sum, line) => sum + line.length, 0);
    page.notices.forEach(warn);
    button.textContent = `Stop at ${lines.length} records`;
    [url, hasGaps, isBackward] = [page.next, hasGaps || page.has_gaps, page.is_backward];
  }
  // A replay must keep the order of each partition.
  if (isBackward) lines.reverse();
  const link = document.createElement("a");
  link.href = URL.createObjectURL(new Blob(lines, { type: "application/jsonl" }));
  link.download = button.dataset.name ?? "";
  link.click();
  const records = `${lines.length} record${lines.length === 1 ? "" : "s"}`;
  if (url) return `Saved only ${records}: the rest was not read`;
  return hasGaps ? `Saved only ${records}: see the notice` : `Saved all ${records}`;
}

const element = document.querySelector("[data-refresh], [data-tail]");
if (element instanceof HTMLElement) keepCurrent(element);

const [list, pager, stopper, saver] = ["records", "more", "stop", "save"].map((id) => document.getElementById(id));
if (list && stopper && pager?.dataset.search) search(list, pager, stopper);
saver?.removeAttribute("hidden");
saver?.addEventListener("click", async () => {
  const wasBusy = saver.ariaBusy === "true";
  saver.ariaBusy = String(!wasBusy);
  if (wasBusy) return;
  saver.textContent = await save(saver).catch((error) => `Not saved: ${error.message}`);
  saver.ariaBusy = "false";
});
