// Which rows a filter keeps, and in which order they stand. No requests and no elements.

/** @typedef {Record<string, string>} Labels */

const LABEL_TERM = /^([\w./-]+)(!=|==?)([\w.-]*)$/;
const ABSENT = ["", "-", "<none>", "<unknown>", "<unset>", "<invalid>"];
/** @type {Record<string, number>} */
const SECONDS = { s: 1, m: 60, h: 3600, d: 86400, y: 365 * 86400 };
const NATURAL = new Intl.Collator("en", { numeric: true });

/** A word such as `app=web,tier!=db` selects by labels, as `kubectl -l` does. Any other word gives null. @param {string} word */
function selectorOf(word) {
  const terms = word
    .replace(/,$/, "")
    .split(",")
    .map((term) => term.match(LABEL_TERM));
  if (!terms.every((term) => term !== null)) return null;
  return (/** @type {Labels} */ labels) => terms.every(([, key = "", operator, value]) => (labels[key] === value) !== (operator === "!="));
}

/**
 * Keeps the items that each word of the filter finds, by their labels or in their text.
 * @template Item
 * @param {Item[]} items
 * @param {string} filter
 * @param {(item: Item) => string} text
 * @param {(item: Item) => Labels} [labels] Without it, every word is text.
 */
export function matching(items, filter, text, labels) {
  let found = items;
  for (const word of filter.split(/\s+/).filter(Boolean)) {
    const [selects, lower] = [selectorOf(word), word.toLowerCase()];
    found = found.filter((item) => (selects && labels ? selects(labels(item)) : text(item).toLowerCase().includes(lower)));
  }
  return found;
}

/** The API's tables have ages and sizes as text, so `2m5s`, `512Mi` and `1.5 GiB` are read back into numbers. @param {string} cell */
function magnitude(cell) {
  if (/^(\d+[smhdy])+$/.test(cell)) {
    return [...cell.matchAll(/(\d+)(\D)/g)].reduce((sum, [, count, unit = ""]) => sum + Number(count) * (SECONDS[unit] ?? 0), 0);
  }
  // Restarts read as in `3 (5m ago)`.
  const [, number, prefix, binary] = cell.match(/^(-?\d+(?:\.\d+)?) ?([kKMGTP])?(i)?B?(?: \(.*\))?$/) ?? [];
  return Number(number) * (binary ? 1024 : 1000) ** (prefix ? "KMGTP".indexOf(prefix.toUpperCase()) + 1 : 0);
}

/**
 * Sorts by one column. Equal rows keep their order, and rows without a value come last in both directions.
 * @template Item
 * @param {Item[]} items
 * @param {string} order The column's name, after a `-` for descending order.
 * @param {(item: Item, column: string) => unknown} cell
 */
export function sorted(items, order, cell) {
  if (!order) return items;
  const [column, sign] = order.startsWith("-") ? [order.slice(1), -1] : [order, 1];
  const keyed = items.map((item) => {
    const value = cell(item, column);
    const text = String(value ?? "");
    return { item, text, number: typeof value === "number" ? value : magnitude(text), isAbsent: ABSENT.includes(text) };
  });
  const present = keyed.filter((it) => !it.isAbsent);
  const isNumeric = present.every((it) => !Number.isNaN(it.number));
  present.sort((left, right) => sign * (isNumeric ? left.number - right.number : NATURAL.compare(left.text, right.text)));
  return [...present, ...keyed.filter((it) => it.isAbsent)].map((it) => it.item);
}
