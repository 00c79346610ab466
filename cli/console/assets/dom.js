// Element construction. Strings always become text nodes, never markup.

/** @typedef {Node | string} Child */

/**
 * @template {keyof HTMLElementTagNameMap} K
 * @param {K} tag
 * @param {string | Partial<HTMLElementTagNameMap[K]>} properties A string is the class name.
 * @param {Child[]} children
 * @returns {HTMLElementTagNameMap[K]}
 */
export function h(tag, properties = {}, ...children) {
  const element = document.createElement(tag);
  Object.assign(element, typeof properties === "string" ? { className: properties } : properties);
  element.append(...children);
  return element;
}

/**
 * @param {string} tag
 * @param {Record<string, string | number>} attributes
 * @param {Child[]} children
 */
export function svg(tag, attributes, ...children) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, String(value));
  element.append(...children);
  return element;
}

/**
 * Replaces the children of `parent`, but keeps those that look the same, with their focus and text selection.
 * @param {Element} parent
 * @param {Element[]} children
 */
export function update(parent, ...children) {
  const existing = new Map([...parent.children].map((child) => [child.outerHTML, child]));
  const wanted = new Set();
  for (const child of children) {
    const markup = child.outerHTML;
    wanted.add(existing.get(markup) ?? child);
    existing.delete(markup);
  }
  for (const child of [...parent.children]) if (!wanted.has(child)) child.remove();
  let next = parent.firstElementChild;
  for (const child of wanted) {
    if (child === next) next = child.nextElementSibling;
    else parent.insertBefore(child, next);
  }
}

/** @type {(label: string, onclick: () => void, className?: string) => HTMLButtonElement} */
export const button = (label, onclick, className = "") => h("button", { type: "button", className, onclick }, label);

/** @type {(text: string, tone?: string) => HTMLElement} */
export const badge = (text, tone = "") => h("span", `badge ${tone}`, text);

/** @type {(text: string) => HTMLElement} */
export const placeholder = (text) => h("p", "placeholder", text);

/** @type {(text: string) => HTMLElement} */
export const failure = (text) => h("pre", { className: "failure", role: "alert" }, text);

/** @type {(pairs: [string, Child][]) => HTMLElement} */
export const facts = (pairs) =>
  h("dl", "facts", ...pairs.map(([name, value]) => h("div", {}, h("dt", {}, name), h("dd", {}, value))));

/** @param {number} fraction */
export function bar(fraction, tone = "") {
  const fill = h("span", tone);
  fill.style.width = `${(Math.min(1, fraction) * 100).toFixed(1)}%`;
  return h("span", "bar", fill);
}

/** @type {(page: string, parameters: Record<string, string> | string[][]) => string} */
export const href = (page, parameters) => `#/${page}?${new URLSearchParams(parameters)}`;
