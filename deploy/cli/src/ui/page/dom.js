// Elements from data. Strings become text nodes and nothing else, so what objects say is never markup.

/** @typedef {Node | string | number | false | null | undefined} Child */

/**
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {string} classes
 * @param {Child[]} children
 */
export function make(tag, classes = "", ...children) {
  const element = document.createElement(tag);
  if (classes) element.className = classes;
  fill(element, ...children);
  return element;
}

/** @param {Element} element @param {Child[]} children */
export function fill(element, ...children) {
  const present = children.filter((child) => child !== false && child != null && child !== "");
  element.replaceChildren(...present.map((child) => (child instanceof Node ? child : visible(String(child)))));
}

/** Characters that reorder text could make one name look like another. @param {string} text */
function visible(text) {
  return text.replace(/[\u202a-\u202e\u2066-\u2069]/g, (character) => `\\u${character.charCodeAt(0).toString(16)}`);
}

/** @param {string} classes @param {() => void} action @param {Child[]} children */
export function button(classes, action, ...children) {
  const element = make("button", classes, ...children);
  element.type = "button";
  element.addEventListener("click", action);
  return element;
}

/** An element of a drawing. @param {keyof SVGElementTagNameMap} tag @param {Record<string, string | number>} attributes @param {Node[]} children */
export function shape(tag, attributes, ...children) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, String(value));
  element.append(...children);
  return element;
}

/** @param {string} id */
export function byId(id) {
  const element = document.getElementById(id);
  if (!element) throw new Error(`the page has no #${id}`);
  return element;
}

/** Places an element along its parent, in fractions of the parent's width. @param {HTMLElement} element @param {number} from @param {number} [to] */
export function placed(element, from, to) {
  element.style.left = `${100 * from}%`;
  if (to !== undefined) element.style.width = `${100 * (to - from)}%`;
  return element;
}

/** @type {WeakMap<Element, Map<string, {data: string, element: HTMLElement}>>} */
const drawn = new WeakMap();

/**
 * Shows an element for each item, and builds only those whose item has changed. So focus, hover and selected text outlast an update.
 * @template {{id: string}} Item
 * @param {Element} parent
 * @param {Item[]} items
 * @param {(item: Item) => HTMLElement} build
 */
export function list(parent, items, build) {
  const before = drawn.get(parent) ?? new Map();
  const after = new Map();
  const focused = [...before].find(([, { element }]) => element.contains(document.activeElement))?.[0];
  for (const item of items) {
    const [data, known] = [JSON.stringify(item), before.get(item.id)];
    after.set(item.id, known?.data === data ? known : { data, element: build(item) });
  }
  for (const [id, known] of before) if (after.get(id) !== known) known.element.remove();
  let next = parent.firstElementChild;
  for (const { element } of after.values()) {
    if (element === next) next = element.nextElementSibling;
    else parent.insertBefore(element, next);
  }
  drawn.set(parent, after);
  const successor = after.get(focused)?.element;
  if (successor && !successor.contains(document.activeElement)) {
    (successor.querySelector("button") ?? successor).focus({ preventScroll: true });
  }
}

/** The same for one element, or for none without data. @template Data @param {Element} parent @param {Data | null | false} data @param {(data: Data) => HTMLElement} build */
export function single(parent, data, build) {
  list(parent, data ? [{ id: "", data }] : [], (item) => build(item.data));
}

/** A span of time in its largest unit. @param {number} milliseconds */
export function roughly(milliseconds) {
  const seconds = Math.max(0, milliseconds / 1000);
  if (seconds < 60) return `${Math.floor(seconds)}s`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)}m`;
  return seconds < 86400 ? `${Math.floor(seconds / 3600)}h` : `${Math.floor(seconds / 86400)}d`;
}

/** A log has a time in each line, and making a format takes far longer than using one. */
const CLOCKS = {
  today: new Intl.DateTimeFormat(undefined, { timeStyle: "medium", hourCycle: "h23" }),
  dated: new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "medium", hourCycle: "h23" }),
};

/** With its date unless it is today. @param {number | string} time */
export function clock(time) {
  const date = new Date(time);
  const isToday = date.toDateString() === new Date().toDateString();
  return Number.isNaN(date.getTime()) ? "" : CLOCKS[isToday ? "today" : "dated"].format(date);
}

/** @param {number} count @param {string} noun */
export function counted(count, noun) {
  return `${count.toLocaleString()} ${noun}${count === 1 ? "" : "s"}`;
}
