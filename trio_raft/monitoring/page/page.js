// Polls `status` and shows it. Times are in seconds. Whatever comes from the node is set as text, never as markup.

import { MAX_SPAN_SECONDS, drawChart, drawMembers } from "./drawing.js";

const INTERVAL = 1;
// The node repeats an answer for half a second, which would look like an idle cluster.
const MIN_PAUSE_SECONDS = 0.6;
const TIMEOUT = 5; // A node answers within two seconds, also without a quorum.
const SMOOTHING = 3; // Rates span so many polls: a poll may share a round of questions that began before it.
const NEWEST_EVENTS = 6;
const MAX_EVENTS = 100;
const NEARLY_FULL = 0.8; // As in the node.
const SIZES = ["B", "KiB", "MiB", "GiB", "TiB"];

const HEALTH = {
  healthy: ["Healthy", "good"],
  degraded: ["Degraded", "warning"],
  unavailable: ["Unavailable", "error"],
};
const NO_STATUS = "answers with something that is not a status"; // The login page of a proxy, for example.
const ROLE_TONES = { leader: "leader", follower: "good", candidate: "warning", unreachable: "error" };

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const rounded = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });
const brief = new Intl.NumberFormat("en", { maximumFractionDigits: 3 });
const find = (selector, parent = document) => parent.querySelector(selector);
const clock = () => Date.now() / 1000; // performance.now() may stand still while the computer sleeps.

let status = null; // The last answer,
let answeredAt = 0;
let failure = ""; // and why the last poll brought none.
let samples = []; // The last few readings of the present leader's counters.
let lastLeader = null; // Its cluster, id and term.
let points = []; // Of the lines, oldest first.

// ---------------------------------------------------------------------------------------------------- measuring

const leaderOf = ({ members, leader }) => members.find(({ id }) => id === leader);

/** Adds a point to the lines. Counters compare only within one term: a restart or another leader begins a new one. */
function measure(time) {
  const leader = failure ? undefined : leaderOf(status);
  const point = { time, writes: null, latency: null, isNewLeader: false };
  if (leader?.commit_index == null) {
    samples = [];
  } else {
    const sample = { time, index: leader.commit_index, seconds: status.commit_seconds, count: status.commits_timed };
    const key = JSON.stringify([status.cluster_id, leader.id, leader.term]);
    const last = samples.at(-1);
    const follows = last && time > last.time && time - last.time < TIMEOUT && sample.index >= last.index;
    if (key === lastLeader && follows) {
      const [first] = samples;
      point.writes = (sample.index - first.index) / (time - first.time);
      if (last.count != null && sample.count > last.count && sample.seconds >= last.seconds) {
        point.latency = (1000 * (sample.seconds - last.seconds)) / (sample.count - last.count);
      }
    } else {
      samples = [];
    }
    point.isNewLeader = lastLeader !== null && key !== lastLeader;
    samples = [...samples, sample].slice(-SMOOTHING);
    lastLeader = key;
  }
  points = [...points.filter((each) => each.time < time && each.time >= time - MAX_SPAN_SECONDS), point];
}

// ---------------------------------------------------------------------------------------------------- showing

/** Leaves equal text alone, so that a selection stays and a screen reader does not repeat it. */
function write(selector, text, parent = document) {
  const element = find(selector, parent);
  if (element.textContent !== text) element.textContent = text;
}

function setTone(element, tone, label) {
  element.dataset.tone = tone;
  find("use", element).setAttribute("href", `#sign-${tone}`);
  if (label) find(".sign", element).setAttribute("aria-label", label);
}

/** Gives a list one copy of a template for each item, and lets `show` fill it in. */
function fill(selector, template, items, show, parent = document) {
  const list = find(selector, parent);
  while (list.children.length > items.length) list.lastElementChild.remove();
  while (list.children.length < items.length) list.append(find(template).content.firstElementChild.cloneNode(true));
  items.forEach((item, index) => show(list.children[index], item));
}

function duration(seconds) {
  const [size, unit] = [[86400, "d"], [3600, "h"], [60, "min"]].find(([each]) => seconds >= each) ?? [1, "s"];
  return `${Math.max(Math.floor(seconds / size), 0)} ${unit}`;
}

const number = (value) => (value == null ? "–" : whole.format(value));

function tolerance({ health, tolerates }) {
  if (health === "unavailable") return "This node finds no leader with a quorum.";
  if (tolerates === 0) return "Tolerates no failure: losing one more voter stops the cluster.";
  return `Tolerates ${tolerates} more ${tolerates === 1 ? "failure" : "failures"}.`;
}

/** A pause does not degrade the cluster, but a forgotten one must not look well. */
function headline({ health, problems }) {
  const [text, tone] = HEALTH[health];
  const isPaused = health !== "unavailable" && problems.some(({ code }) => code === "paused");
  return isPaused ? [`${text}, writes paused`, "warning"] : [text, tone];
}

function showSummary(age) {
  const [health, tone] = failure ? ["This node is unreachable", "error"] : headline(status);
  const advice = "The cluster may still work: open the page of another member.";
  document.title = `${health} · ${status?.cluster_id ?? "trio_raft"}`;
  document.body.classList.toggle("stale", Boolean(failure));
  setTone(find("#summary"), tone);
  write("#health", health);
  write("#tolerance", failure ? `${status?.node_id ?? "It"} ${failure}. ${advice}` : tolerance(status));
  find("#stale").hidden = !failure;
  const known = status ? `What you see is stale: the last answer came ${duration(age)} ago` : "It has not answered yet";
  write("#stale", `${known}. This page keeps trying.`);
  if (!status) return;
  const own = status.members.find(({ id }) => id === status.node_id);
  write("#cluster", status.cluster_id);
  write("#source", `${failure ? "Stale" : "Live"}, from ${status.node_id}`);
  write("#leader", status.leader ?? "none");
  write("#term", number(leaderOf(status)?.term ?? own?.term));
  write("#commit-index", number(leaderOf(status)?.commit_index ?? status.commit_index));
}

function describe(member) {
  const { id, membership, last_contact_age: silence } = member;
  const isVoter = membership === "voter";
  const role = !isVoter && member.role === "follower" ? membership : member.role;
  const troubles = status.problems.filter((problem) => problem.member === id && problem.degrades);
  const isTroubled = troubles.length > 0;
  const isFenced = troubles.some(({ code }) => code === "fenced");
  const tone = member.role === "follower" && isTroubled ? "warning" : (ROLE_TONES[member.role] ?? "unknown");
  const notes = [
    !isVoter && (role === membership ? "does not vote" : membership),
    role === "unreachable" && silence != null && `for ${duration(silence)}`,
    isTroubled && role !== "unreachable" && (isFenced ? "is fenced" : "has a problem"),
  ];
  return { ...member, role, tone, isVoter, isHere: id === status.node_id, notes: notes.filter(Boolean) };
}

/** Those that the member has reported. */
function versionsOf({ python_version: python, sqlite_version: sqlite, state_version: state, build }) {
  const known = [python && `Python ${python}`, sqlite && `SQLite ${sqlite}`, state && `state_version ${state}`];
  if (build) known.push(`build ${build}${build === status.build ? " (in force)" : ""}`);
  return known.filter(Boolean).map((each) => each.replace(" ", "\u00a0")).join(", ");
}

function showMembers() {
  const members = status.members.map(describe);
  const committed = members.find(({ id }) => id === status.leader)?.commit_index;
  find("#members .empty").hidden = members.length > 0;
  drawMembers(find("#picture"), members);
  find("#picture").setAttribute("aria-label", members.map(({ id, role }) => `${id}: ${role}`).join(", "));
  fill("#members tbody", "#member", members, (row, member) => {
    row.dataset.tone = member.tone;
    find(".here", row).hidden = !member.isHere;
    write(".id", member.id, row);
    write(".address", member.address, row);
    write(".versions", versionsOf(member), row);
    write(".role", member.role, row);
    write(".note", member.notes.join("\n"), row);
    // An empty member's lag is no count of entries after a restore, which skips indexes.
    write(".lag", committed && member.lag === committed ? "all" : number(member.lag), row);
  });
}

function showProblems() {
  find("#problems .empty").hidden = status.problems.length > 0;
  fill("#problems ul", "#problem", status.problems, (item, { code, member, text, remedy, degrades }) => {
    const level = !degrades ? "info" : status.health === "unavailable" ? "error" : "warning";
    setTone(item, level, level);
    write(".title", `${member || "Cluster"}: ${code.replaceAll("_", " ")}`, item);
    write(".text", text, item);
    write(".remedy", remedy, item);
  });
}

function amount(name, value) {
  if (name.endsWith("_seconds") && value >= 0) return value < 1 ? `${brief.format(value)} s` : duration(value);
  if (!name.endsWith("_bytes")) return (Math.abs(value) < 100 ? rounded : whole).format(value);
  const power = Math.min(Math.floor(Math.log2(Math.max(value, 1)) / 10), SIZES.length - 1);
  const size = value / 1024 ** power;
  return `${(size < 100 ? rounded : whole).format(size)} ${SIZES[power]}`;
}

function showFigure(item, label, { name, value, meaning = "", limit, is_full: isFull, shares = [] }) {
  const share = limit == null ? 0 : limit > 0 ? Math.max(value / limit, 0) : 1;
  // Without a namespace, the only part would repeat the value.
  const parts = shares.some(([namespace]) => namespace) ? shares : [];
  item.classList.toggle("limited", limit != null);
  item.dataset.tone = isFull ? "error" : share >= NEARLY_FULL ? "warning" : "good";
  item.title = meaning;
  write("dt", label, item);
  write(".value", amount(name, value), item);
  write(".limit", limit == null ? "" : `of ${amount(name, limit)}`, item);
  write(".used", isFull ? "full" : limit == null ? "" : `${Math.floor(100 * share + 1e-9)}%`, item);
  find(".bar span", item).style.width = `${100 * Math.min(share, 1)}%`;
  const showPart = (element, [namespace, part]) => {
    write("bdi", namespace || "(none)", element);
    write("b", amount(name, part), element);
  };
  fill(".shares", "#share", parts, showPart, item);
}

/** The connections and watches of one member, in the form of figures. */
function figuresOfClients({ id, usage = [] }) {
  const inUse = usage.filter(({ used }) => used > 0);
  return inUse.map(({ name, used, limit, namespaces }) => {
    // An object would put names that are numbers first.
    const shares = Object.entries(namespaces).sort(([, a], [, b]) => b - a);
    return { member: id, name, value: used, limit, is_full: limit != null && used >= limit, shares };
  });
}

function showFigures() {
  const figures = status.figures ?? [];
  const ofClients = status.members.flatMap(figuresOfClients);
  const isStore = figures.every(({ name }) => name.startsWith("store_"));
  const words = (name) => name.replace(/_(bytes|seconds)$/, "").replaceAll("_", " ");
  const limitedFirst = (items) => [...items].sort((a, b) => (a.limit == null) - (b.limit == null));
  find("#figures").hidden = figures.length + ofClients.length === 0;
  find("#figures-title").hidden = find("#of-machine").hidden = figures.length === 0;
  find("#clients-title").hidden = find("#of-clients").hidden = ofClients.length === 0;
  write("#figures-title", isStore ? "Store" : "State machine");
  fill("#of-machine", "#figure", limitedFirst(figures), (item, figure) => {
    showFigure(item, words(figure.name.slice(isStore ? "store_".length : 0)), figure);
  });
  fill("#of-clients", "#figure", limitedFirst(ofClients), (item, figure) => {
    showFigure(item, `${words(figure.name)} of ${figure.member}`, figure);
  });
}

function showEvents(since) {
  const events = status.events.slice(-MAX_EVENTS).reverse();
  const show = (item, { age, level, text }) => {
    setTone(item, level, level);
    write(".text", text, item);
    write(".age", `${duration(age + since)} ago`, item);
  };
  find("#events .empty").hidden = events.length > 0;
  find("#events details").hidden = events.length <= NEWEST_EVENTS;
  fill("#newest", "#event", events.slice(0, NEWEST_EVENTS), show);
  fill("#older", "#event", events.slice(NEWEST_EVENTS), show);
}

function showCharts() {
  const last = points.at(-1);
  if (!last) return;
  for (const [name, unit, caption] of [["writes", "/s", "log entries per second"], ["latency", " ms", "ms, mean"]]) {
    const value = last[name];
    const isIdle = samples.length > 1 && samples.at(-1).index === samples.at(-2).index;
    write(`#${name} strong`, value === null ? "–" : (value < 100 ? rounded : whole).format(value));
    write(`#${name} .quiet`, value !== null ? caption : isIdle ? "no writes" : "not known");
    drawChart(find(`#${name} svg`), points.map((each) => ({ ...each, value: each[name] })), last.time, unit);
  }
}

function show() {
  const age = clock() - answeredAt;
  showSummary(age);
  showCharts();
  if (!status) return;
  showFigures();
  showMembers();
  showProblems();
  showEvents(age);
}

// ---------------------------------------------------------------------------------------------------- polling

/** Takes a new status, or returns what the node did instead of giving one. */
async function ask() {
  try {
    const response = await fetch("status", { cache: "no-store", signal: AbortSignal.timeout(1000 * TIMEOUT) });
    if (!response.ok) return `gives no status (HTTP ${response.status})`;
    const answer = await response.json();
    const isStatus = answer?.health in HEALTH && [answer.members, answer.problems, answer.events].every(Array.isArray);
    if (!isStatus) return NO_STATUS;
    [status, answeredAt] = [answer, clock()];
    return "";
  } catch (error) {
    if (error instanceof SyntaxError) return NO_STATUS;
    return error instanceof TypeError ? "does not answer" : `does not answer within ${TIMEOUT} s`;
  }
}

async function poll() {
  // The counters are read when the request arrives. The answer may then wait for a silent member.
  const askedAt = clock();
  try {
    failure = await ask();
    measure(askedAt);
    show();
  } finally {
    setTimeout(poll, 1000 * Math.min(INTERVAL, Math.max(MIN_PAUSE_SECONDS, askedAt + INTERVAL - clock())));
  }
}

addEventListener("resize", showCharts);
poll();
