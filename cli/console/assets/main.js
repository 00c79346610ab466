// Sign-in, the page frame, and routing by URL fragment.

import { Feed, isSignedIn, scope, signIn, signOut } from "./api.js";
import { dataflowPage } from "./dataflow.js";
import { datanodePage } from "./datanode.js";
import { badge, button, h, href, update } from "./dom.js";
import { filesPage } from "./files.js";
import { printable } from "./format.js";
import { overviewPage } from "./overview.js";
import { queryPage } from "./query.js";
import { snapshotsPage } from "./snapshots.js";

/**
 * @typedef {object} Context
 * @property {Feed} feed
 * @property {URLSearchParams} parameters
 * @property {AbortSignal} leaving Aborted when another page replaces this one.
 * @property {boolean} external Another site may have chosen the parameters, so no query text from them may be run.
 */

const THEME_KEY = "boomfs-theme";
const LOGIN_PREFIX = "#token=";
const PAGES = [
  { path: "#/", title: "Cluster", render: overviewPage },
  { path: "#/files", title: "Files", render: filesPage },
  { path: "#/snapshots", title: "Snapshots", render: snapshotsPage },
  { path: "#/dataflow", title: "Dataflow", render: dataflowPage },
  { path: "#/query", title: "Query", render: queryPage },
  { path: "#/datanode", title: "DataNode", render: datanodePage, isUnlisted: true },
];
const OUTAGES = {
  disconnected: ["Disconnected", "The server does not answer. Showing the last known state while reconnecting."],
  leaderless: ["No leader", "No leader answers. Showing the last known state. Check that most NameNodes are running."],
};

const brand = () => h("span", "brand", h("img", { src: "icon.svg", alt: "" }), "boomfs");

function toggleTheme() {
  const { style } = document.documentElement;
  const dark = style.colorScheme ? style.colorScheme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  style.colorScheme = dark ? "light" : "dark";
  localStorage.setItem(THEME_KEY, style.colorScheme);
}

/** @param {string} refusal */
function showLogin(refusal) {
  const token = h("input", { type: "password", required: true, autocomplete: "one-time-code" });
  const error = h("p", { className: "refusal", role: "alert" }, refusal);
  const form = h(
    "form",
    "card login",
    brand(),
    h(
      "p",
      "muted",
      "Open the link that boomfs printed, or paste ",
      h("code", {}, "http/console.token"),
      " from the NameNode's data directory.",
    ),
    h("label", {}, "Token", token),
    error,
    h("button", "primary", "Sign in"),
  );
  form.onsubmit = async (event) => {
    event.preventDefault();
    error.textContent = await signIn(token.value.trim());
    if (isSignedIn()) showConsole();
  };
  document.body.replaceChildren(form);
  token.focus();
}

function showConsole() {
  const links = PAGES.filter((page) => !page.isUnlisted).map(({ path, title }) => h("a", { href: path }, title));
  const status = h("span", { role: "status" }, badge("Connecting"));
  const outage = h("p", { className: "outage", hidden: true });
  const main = h("main", { tabIndex: -1 });
  const menu = h("select", { ariaLabel: "Partition", hidden: true });
  const controls = [menu, status, button("Theme", toggleTheme), button("Sign out", signOut)];
  document.body.replaceChildren(h("div", "top", brand(), h("nav", {}, ...links), ...controls), outage, main);

  /** @type {string | undefined} The partition that the user has chosen. Files are shown wherever they are. */
  let chosen;
  /** @type {string[]} */
  let known = [];
  let shownPage = PAGES[0];
  const showPartitions = () => {
    const all = shownPage.render === queryPage ? [new Option("Whole tree", "")] : [];
    menu.replaceChildren(...all, ...["/", ...known].map((path) => new Option(`Partition ${printable(path)}`, path)));
    menu.value = scope.path === undefined ? "" : (known.find((top) => `${scope.path}/`.startsWith(`${top}/`)) ?? "/");
    menu.hidden = known.length === 0;
  };

  const feed = new Feed((state, leader, partitions) => {
    if (partitions && partitions.length !== known.length) {
      known = partitions;
      showPartitions();
    }
    const [label, detail] = state === "live" ? [`Leader: NameNode ${leader}`, ""] : OUTAGES[state];
    update(status, badge(label, detail ? "bad" : "good"));
    outage.textContent = detail;
    outage.hidden = !detail;
    main.classList.toggle("stale", !outage.hidden);
  });
  let current = new AbortController();
  /** @param {boolean} external */
  const route = (external) => {
    current.abort();
    current = new AbortController();
    const [path] = location.hash.split("?");
    const parameters = new URLSearchParams(location.hash.slice(path.length));
    const page = PAGES.find((page) => page.path === path) ?? PAGES[0];
    const file = `/${(parameters.get("path") ?? "").split("/").filter(Boolean).join("/")}`;
    scope.path = page.render === filesPage ? file : page.render === queryPage ? chosen : (chosen ?? "/");
    shownPage = page;
    showPartitions();
    for (const link of links) link.ariaCurrent = link.hash === page.path ? "page" : null;
    document.title = `${page.title} - boomfs`;
    document.querySelector("dialog")?.close();
    main.replaceChildren(...page.render({ feed, parameters, leaving: current.signal, external }));
    main.focus();
    scrollTo(0, 0);
  };
  menu.onchange = () => {
    chosen = menu.value || undefined;
    if (shownPage.render === filesPage) location.hash = href("files", { path: menu.value });
    // The address may hold a query that the user has not chosen to run.
    else route(true);
  };
  addEventListener("hashchange", () => route(false));
  const [navigation] = /** @type {PerformanceNavigationTiming[]} */ (performance.getEntriesByType("navigation"));
  route(navigation?.type !== "reload");
}

document.documentElement.style.colorScheme = localStorage.getItem(THEME_KEY) ?? "";
addEventListener("hashchange", () => location.hash.startsWith(LOGIN_PREFIX) && location.reload());
let refusal = "";
if (location.hash.startsWith(LOGIN_PREFIX)) {
  const token = location.hash.slice(LOGIN_PREFIX.length);
  history.replaceState(null, "", "#/");
  refusal = await signIn(token);
}
if (isSignedIn()) showConsole();
else showLogin(refusal);
