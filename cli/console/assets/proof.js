// Proofs as collapsible trees. Each derived fact links to its own proof.

import { fetchRows, records } from "./api.js";
import { badge, button, failure, h, placeholder } from "./dom.js";
import { highlight } from "./overlog.js";
import { editorLink } from "./panel.js";

/** @import { Result, Row } from "./api.js" */

/** Results that are proved for one query. */
export const PROOF_LIMIT = 5;
const OPEN_DEPTH = 4;

/** @type {Record<string, string>} */
const TONES = {
  result: "info",
  derived: "info",
  stored: "good",
  fact: "good",
  missing: "bad",
  failed: "bad",
  blocked: "bad",
  nearest: "warn",
  unknown: "warn",
};

/**
 * @param {Result} result The steps of a proof, in preorder.
 * @param {(query: string) => void} follow
 */
export function proofTree(result, follow = openProof) {
  const steps = records(result);
  /** @type {HTMLElement[]} */
  const ancestors = [h("div", "proof")];
  steps.forEach((step, index) => {
    const depth = Number(step.Depth);
    const hasChildren = steps[index + 1]?.Depth > step.Depth;
    const children = h("div", "premises");
    if (step.Detail) children.append(h("pre", "rule", ...highlight(step.Detail)));
    const open = hasChildren && (depth < OPEN_DEPTH || steps[0].Kind === "missing");
    const line = stepLine(step, follow);
    ancestors[depth].append(
      hasChildren || step.Detail
        ? h("details", { open }, h("summary", "step", ...line), children)
        : h("div", "step", ...line),
    );
    ancestors[depth + 1] = children;
  });
  return ancestors[0];
}

/** @type {(step: Row, follow: (query: string) => void) => HTMLElement[]} */
function stepLine({ Kind, Text, Rule, Source, Query }, follow) {
  const line = [badge(Kind, TONES[Kind]), h("code", {}, ...highlight(Text))];
  if (Source) line.push(h("small", "muted", [Rule, Source].filter(Boolean).join(", ")));
  const label = ["missing", "absent", "unknown"].includes(Kind) ? "Why not?" : "Why?";
  if (Query && Kind !== "stored") line.push(button(label, () => follow(Query), "link"));
  return line;
}

/**
 * Opens a dialog that explains the results of a query, or why it has none.
 * @param {string[]} candidates Equivalent queries; the first that compiles is used.
 */
export function openProof(...candidates) {
  let request = new AbortController();
  /** @type {string[][]} */
  const trail = [];
  const back = button("Back", () => show(trail.splice(-2)[0]));
  const link = h("a", { className: "source", onclick: () => dialog.close() }, "Query");
  const body = h("div", "scroll");
  const header = h(
    "header",
    {},
    h("h2", {}, "Proof"),
    link,
    back,
    button("Close", () => dialog.close()),
  );
  const dialog = h("dialog", { className: "card", ariaLabel: "Proof" }, header, body);

  /** @param {string[]} texts */
  async function show(texts) {
    request.abort();
    request = new AbortController();
    back.disabled = trail.push(texts) === 1;
    body.replaceChildren(placeholder("Searching\u2026"));
    let error = "";
    for (const text of texts) {
      const query = { text, mode: "why", limit: PROOF_LIMIT };
      link.href = editorLink(query);
      const result = await fetchRows(query, request.signal);
      if (typeof result !== "string") return body.replaceChildren(proofTree(result, (next) => show([next])));
      error ||= result;
    }
    body.replaceChildren(failure(error));
  }

  dialog.onclose = () => {
    request.abort();
    dialog.remove();
  };
  document.body.append(dialog);
  dialog.showModal();
  show(candidates);
}
