// What several views have in common.

import { button, byId, make, single } from "./dom.js";

/**
 * @import {Ref} from "./api.js"
 * @import {Go} from "./link.js"
 * @import {Cluster, Health} from "./model.js"
 * @typedef {(ref: Ref, tab?: string) => void} Open
 * @typedef {{cluster: Cluster, now: number, moment: number | null, selected: string, open: Open, go: Go, redraw: () => void}} View
 */

/** @param {Health} health @param {string} text */
export function status(health, text) {
  return make("span", `status ${health}`, text);
}

/** @param {string} name @param {string | undefined} namespace */
export function nameIn(name, namespace) {
  return make("span", "name", name, namespace && make("span", "faint", ` ${namespace}`));
}

/** As kubectl writes it. @param {Ref} ref */
export function title({ kind, resource, name }) {
  return `${kind.toLowerCase() || resource}/${name}`;
}

/** The items that have each word of the filter in their text. @template Item @param {Item[]} items @param {string} filter @param {(item: Item) => string} text */
export function matching(items, filter, text) {
  const words = filter.toLowerCase().split(/\s+/).filter(Boolean);
  if (words.length === 0) return items;
  return items.filter((item) => {
    const own = text(item).toLowerCase();
    return words.every((word) => own.includes(word));
  });
}

/** A long list is drawn a page at a time. */
export class Pages {
  /** @param {string} id Of the element below the list. @param {number} size */
  constructor(id, size) {
    this.id = id;
    this.size = size;
    this.shown = size;
  }

  /** Those to draw. Below them comes a button for the rest, or the note if there are none. @template Item @param {Item[]} items @param {string} note @param {() => void} redraw */
  first(items, note, redraw) {
    const rest = items.length - this.shown;
    const more = () => {
      this.shown += this.size * 4;
      redraw();
    };
    single(byId(this.id), items.length === 0 ? note : rest > 0 && `Show more (${rest.toLocaleString()})`, (text) =>
      items.length === 0 ? make("p", "faint", text) : button("more", more, text),
    );
    return items.slice(0, this.shown);
  }
}

/** @param {string} filter */
export function nothing(filter) {
  return filter ? "Nothing matches the filter." : "There are none.";
}

/** @param {string} id @param {string[]} sentences */
export function notes(id, sentences) {
  single(byId(id), sentences.length > 0 && sentences, () => make("div", "notes", ...sentences.map((it) => make("p", "faint", it))));
}
