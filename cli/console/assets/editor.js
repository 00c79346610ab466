// The text area for queries, with highlighting and completion, and the schema browser beside it.

import { named } from "./api.js";
import { button, h, placeholder } from "./dom.js";
import { highlight } from "./overlog.js";
import { panel } from "./panel.js";

/** @import { Row, Value } from "./api.js" */

const MAX_SUGGESTIONS = 5;

/** @type {(relation: Row) => Value[][]} Position, name, type and description of each column. */
const columnsOf = (relation) => relation.Columns;

/** @type {(relation: Row) => string} */
const atom = (relation) => {
  const names = columnsOf(relation).map(([, name]) => name);
  return `${relation.Name}(${names.join(", ") || "_"})`;
};

export class Editor {
  /** @type {Row[]} */
  #relations = [];
  // The text area is transparent and lies over a highlighted copy, which also gives it its height.
  #copy = h("pre", { ariaHidden: "true" });
  #suggestions = h("div", "suggestions");
  input = h("textarea", {
    ariaLabel: "Query text",
    spellcheck: false,
    placeholder: "? entry(Path, Size: Size), Size > 1MB;",
  });
  element = h("div", {}, h("div", "editor", this.#copy, this.input), this.#suggestions);

  /**
   * @param {string} text
   * @param {() => void} run
   */
  constructor(text, run) {
    this.input.value = text;
    this.input.oninput = () => this.#refresh();
    this.input.onpointerdown = () => this.#suggestions.replaceChildren();
    this.input.onkeydown = (event) => {
      const first = this.#suggestions.querySelector("button");
      this.#suggestions.replaceChildren();
      if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) run();
      else if (event.key === "Tab" && !event.shiftKey && first) first.click();
      else return;
      event.preventDefault();
    };
    this.#refresh();
  }

  #refresh() {
    const { value, selectionStart } = this.input;
    this.#copy.replaceChildren(...highlight(value), "\n");
    const word = /\b[a-z]\w+$/.exec(value.slice(0, selectionStart))?.[0] ?? "";
    const matches = this.#relations.filter(({ Name }) => word && Name.startsWith(word)).slice(0, MAX_SUGGESTIONS);
    const buttons = matches.map((match) => button(match.Name, () => this.#insert(atom(match), word.length), "link"));
    this.#suggestions.replaceChildren(...(buttons.length ? [h("kbd", {}, "Tab"), ...buttons] : []));
  }

  /** @param {string} text Replaces the selection and `replaced` characters before it. */
  #insert(text, replaced = 0) {
    this.input.setRangeText(text, this.input.selectionStart - replaced, this.input.selectionEnd, "end");
    this.input.focus();
    this.#refresh();
  }

  /** A panel of the relations. It lists the stable ones; a search also finds the internal ones. */
  schema() {
    const search = h("input", { type: "search", placeholder: "Search\u2026", ariaLabel: "Search relations" });
    const list = h("div", "schema");
    const filter = () => {
      const term = search.value.toLowerCase();
      const shown = this.#relations.filter(({ Name, Description, Stable }) =>
        term ? `${Name} ${Description}`.toLowerCase().includes(term) : Stable,
      );
      list.replaceChildren(...shown.map((relation) => this.#describe(relation)));
      if (shown.length === 0) list.append(placeholder("No relation matches."));
    };
    search.oninput = filter;
    const schema = panel("Schema", named("schema"), (relations) => {
      this.#relations = relations;
      filter();
      return [list];
    });
    schema.element.querySelector("h2")?.after(search);
    return schema;
  }

  /** @param {Row} relation */
  #describe(relation) {
    const kind = h("small", "muted", relation.Stable ? " " : " internal ", relation.Kind);
    const columns = columnsOf(relation).map(([, name, type, description]) =>
      h("p", {}, h("code", {}, `${name}: ${type} `), h("span", "muted", description)),
    );
    const insert = h(
      "p",
      {},
      button("Insert", () => this.#insert(atom(relation)), "link"),
    );
    const summary = h("summary", {}, h("code", {}, relation.Name), kind);
    return h("details", {}, summary, h("p", {}, relation.Description), ...columns, insert);
  }
}
