// @ts-check
// Keeps a page current. The server renders and escapes everything, and pages work without this.
//
//   data-refresh     the element's content follows that of a new response
//   data-tail=URL    the element's list gets the new records of URL, whose response names the next URL
//   data-search=URL  the search continues at URL, until a page of records is found
//   data-save=URL    the button saves the records of URL and of the pages after it
//   data-applied     the control acts on the applied filter, and so refuses while another one is typed
"use strict";

const REFRESH_MS = 5000;
const TAIL_MS = 1000;
const REQUEST_MS = 30000;
const TAIL_RECORDS_MAX = 200;
const SEARCH_RECORDS = 50;
const SAVED_RECORDS_MAX = 10000;
const SAVED_CHARACTERS_MAX = 64 << 20;

/**
 * @param {string} url
 * @returns {Promise<Response>}
 */
function request(url) {
  return fetch(url, { signal: AbortSignal.timeout(REQUEST_MS) }).catch(() => {
    throw new Error("the broker did not respond");
  });
}

/**
 * @param {string} url
 * @returns {Promise<Document>}
 */
async function load(url) {
  const response = await request(url);
  // The session has ended, or an ACL was revoked: the page says which.
  if (response.status === 403) location.reload();
  return new DOMParser().parseFromString(await response.text(), "text/html");
}

/**
 * Gives `old` the content of `next`. Its elements stay, and with them the focus and the scrolling.
 * @param {Element} old
 * @param {Element} next
 * @returns {void}
 */
function patch(old, next) {
  /** @type {(node: Node) => string} */
  const kind = (node) => `${node.nodeName}.${node instanceof Element ? (node.getAttribute("class") ?? "") : ""}`;
  const unused = [...old.childNodes];
  for (const node of Array.from(next.childNodes)) {
    // A notice that comes or goes must not displace the tables after it.
    const at = unused.findIndex((it) => kind(it) === kind(node));
    if (at < 0) {
      old.insertBefore(node, unused[0] ?? null);
      continue;
    }
    unused.splice(0, at).forEach((it) => it.remove());
    const kept = unused.shift();
    if (kept instanceof Element && node instanceof Element) {
      kept.getAttributeNames().forEach((name) => node.hasAttribute(name) || kept.removeAttribute(name));
      for (const { name, value } of node.attributes) if (kept.getAttribute(name) !== value) kept.setAttribute(name, value);
      patch(kept, node);
    } else if (kept && kept.nodeValue !== node.nodeValue) kept.nodeValue = node.nodeValue;
  }
  unused.forEach((it) => it.remove());
}

/**
 * Says why the page is not current. An empty text removes the sign.
 * @param {string} text
 * @returns {void}
 */
function showStale(text) {
  const sign = document.getElementById("stale");
  if (sign && sign.textContent !== text) Object.assign(sign, { textContent: text, hidden: text === "" });
}

/**
 * @param {HTMLElement} live
 * @returns {Promise<void>}
 */
async function update(live) {
  const page = await load(live.dataset.tail ?? location.href);
  const next = page.getElementById(live.id);
  if (!next) throw new Error("the page has failed");
  if (live.dataset.tail === undefined) return patch(live, next);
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
    await new Promise((resolve) => {
      setTimeout(resolve, isTail ? TAIL_MS : REFRESH_MS);
      document.onvisibilitychange = resolve;
    });
    if (document.hidden) continue;
    if (!isTail && getSelection()?.isCollapsed === false) showStale("Updates are paused while text is selected.");
    else showStale(await update(live).then(() => "", () => "Updates are failing, so this page is outdated. Retrying…"));
  }
}

/**
 * @param {string} tone
 * @param {string} text
 * @returns {Element}
 */
function notice(tone, text) {
  const properties = { className: `notice ${tone}`, role: "alert", textContent: text.replaceAll("`", "") };
  return Object.assign(document.createElement("p"), properties);
}

/**
 * Shows the notices that the page does not have yet.
 * @param {Element[]} added
 * @returns {void}
 */
function addNotices(added) {
  const notices = document.getElementById("notices");
  const known = new Set([...(notices?.children ?? [])].map((it) => it.textContent));
  notices?.append(...added.filter((it) => !known.has(it.textContent)));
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
  if (!next) throw new Error("a page has failed");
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
  /** @type {(error: Error) => void} */
  const fail = (error) => addNotices([notice("bad", `The search stopped before its end: ${error.message}. You can continue it below.`)]);
  while (!stop.hidden && (await searchOnce(records, more).catch(fail)));
  stop.hidden = true;
  more.ariaBusy = "false";
}

/**
 * Reads the lines of a file. `lack` says why they are not all, or is empty.
 * @param {string} first
 * @param {(count: number) => boolean} proceed
 * @returns {Promise<{lines: string[], lack: string}>}
 */
async function readFile(first, proceed) {
  /** @type {string[]} */
  const lines = [];
  let [url, size, lack, isBackward] = [first, 0, "", false];
  try {
    while (url) {
      if (!proceed(lines.length)) throw new Error("you stopped it");
      if (lines.length >= SAVED_RECORDS_MAX || size >= SAVED_CHARACTERS_MAX) {
        throw new Error(`the limit is ${SAVED_RECORDS_MAX} records or 64 MiB, and kelda consume has none`);
      }
      const response = await request(url);
      /** @type {{lines: string[], next: string, notices: string[], has_gaps: boolean, is_backward: boolean, message: string}} */
      const part = await response.json();
      if (!response.ok) throw new Error(part.message.replace(/\.$/, ""));
      lines.push(...part.lines.map((line) => `${line}\n`));
      size += part.lines.reduce((sum, line) => sum + line.length, 0);
      addNotices(part.notices.map((text) => notice("warn", text)));
      if (part.has_gaps) lack = "see the notice below";
      [url, isBackward] = [part.next, part.is_backward];
    }
  } catch (error) {
    lack = error instanceof Error ? error.message : String(error);
  }
  // A replay must keep the order of each partition.
  return { lines: isBackward ? lines.reverse() : lines, lack };
}

/**
 * Downloads a complete file. An incomplete one takes another click, and its name says what it is.
 * @param {HTMLElement} button
 * @param {HTMLElement} status
 * @returns {Promise<void>}
 */
async function save(button, status) {
  const [text, stop, link] = [status.querySelector("span"), status.querySelector("button"), status.querySelector("a")];
  if (!text || !stop || !link || !stop.hidden) return;
  status.classList.remove("good", "bad");
  [status.hidden, stop.hidden, link.hidden] = [false, false, true];
  stop.onclick = () => (status.dataset.stopped = "");
  delete status.dataset.stopped;
  const { lines, lack } = await readFile(button.dataset.save ?? "", (count) => {
    text.textContent = `Saving: ${count} records so far`;
    return status.dataset.stopped === undefined;
  });
  const records = `${lines.length} record${lines.length === 1 ? "" : "s"}`;
  URL.revokeObjectURL(link.href);
  link.href = URL.createObjectURL(new Blob(lines, { type: "application/jsonl" }));
  link.download = `${button.dataset.name}${lack ? "-incomplete" : ""}.jsonl`;
  if (!lack) link.click();
  text.textContent = lack ? `Not saved: ${lack}. The file would be incomplete, with ${records}.` : `Saved all ${records}`;
  status.classList.add(lack ? "bad" : "good");
  [stop.hidden, link.hidden] = [true, !lack || lines.length === 0];
}

/**
 * @param {HTMLFormElement} form
 * @returns {string}
 */
function valuesOf(form) {
  return JSON.stringify([...new FormData(form)]);
}

const element = document.querySelector("[data-refresh], [data-tail]");
if (element instanceof HTMLElement) keepCurrent(element);
else if (document.getElementById("live")) showStale("This page does not update itself. Reload it for current numbers.");

const [list, pager, stopper, saving] = ["records", "more", "stop", "saving"].map((id) => document.getElementById(id));
if (list && stopper && pager?.dataset.search) search(list, pager, stopper);

const filter = document.querySelector("form[role=search]");
if (filter instanceof HTMLFormElement) {
  // The page may return from the browser's cache with a filter that was typed for the next one.
  addEventListener("pageshow", (event) => event.persisted && filter.reset());
  const applied = valuesOf(filter);
  const refusal = notice("bad", "The filter has changed, and the page does not show its records yet. Press Filter first.");
  for (const control of document.querySelectorAll("[data-applied]")) {
    if (!(control instanceof HTMLElement)) continue;
    control.hidden = false;
    control.addEventListener("click", (event) => {
      refusal.remove();
      if (valuesOf(filter) !== applied) {
        event.preventDefault();
        addNotices([refusal]);
      } else if (saving && control.dataset.save && event.detail < 2) save(control, saving);
    });
  }
}
