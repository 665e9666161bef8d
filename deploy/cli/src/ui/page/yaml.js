// An object as YAML that reads back as the same object, in YAML 1.1 as in 1.2. No requests and no elements.

/** What precedes the key, the key with its colon, and the value. @typedef {[string, string, string]} Line */

const PLAIN = /^([A-Za-z_/]|\d+(m|[KMGT]i)$)([\w./@=+,()-]|:(?=[\w/])| (?=\w))*$/;
const NO_STRING = /^(y|n|yes|no|on|off|true|false|null|_[\d_.]*)$/i;
/** Control and format characters, and what else YAML takes for a line break or does not allow. */
const INVISIBLE = /[\p{Cc}\p{Cf}\p{Cs}\u2028\u2029\ufffe\uffff]/gu;

/** Integers beyond 2^53 keep their digits where the browser tells them. @param {string} text @returns {unknown} */
export function parse(text) {
  return JSON.parse(text, (_, value, /** @type {{source?: string}} */ { source = "" } = {}) =>
    /^-?\d{16,}$/.test(source) ? BigInt(source) : value,
  );
}

/** @param {unknown} value */
function scalar(value) {
  if (typeof value !== "string") return typeof value === "object" ? JSON.stringify(value) : String(value);
  if (PLAIN.test(value) && !NO_STRING.test(value)) return value;
  return JSON.stringify(value).replace(INVISIBLE, (character) => {
    const code = (character.codePointAt(0) ?? 0).toString(16);
    return code.length > 4 ? `\\U${code.padStart(8, "0")}` : `\\u${code.padStart(4, "0")}`;
  });
}

/** Text of several lines, if a literal block can hold it without an indicator for the white space at its ends. @param {unknown} value @returns {value is string} */
function isBlock(value) {
  return typeof value === "string" && /^\S.*\n/.test(value) && /\S\n?$/.test(value) && value.replace(/[\n\t]/g, "").search(INVISIBLE) < 0;
}

/** @param {unknown} value @returns {value is object} */
function hasChildren(value) {
  return typeof value === "object" && value !== null && Object.keys(value).length > 0;
}

/** `lead` begins the first line, and `indent` the others. @param {object} parent @param {string} indent @returns {Generator<Line>} */
export function* linesOf(parent, indent = "", lead = indent) {
  const entries = Object.entries(parent);
  if (!Array.isArray(parent)) entries.sort(([left], [right]) => (left < right ? -1 : 1));
  for (const [name, value] of entries) {
    const [start, key] = Array.isArray(parent) ? [`${lead}- `, ""] : [lead, `${scalar(name)}:`];
    const [deeper, space] = [`${indent}  `, key && " "];
    lead = indent;
    if (isBlock(value)) {
      yield [start, key, `${space}${value.endsWith("\n") ? "|" : "|-"}`];
      for (const line of value.replace(/\n$/, "").split("\n")) yield [line && deeper, "", line];
    } else if (!hasChildren(value)) yield [start, key, space + scalar(value)];
    else if (!key) yield* linesOf(value, deeper, start);
    else {
      yield [start, key, ""];
      yield* linesOf(value, Array.isArray(value) ? indent : deeper);
    }
  }
}
