// The picture of the members, and the charts. Times are in seconds.

const SPANS = [30, 60, 120, 300];
export const MAX_SPAN_SECONDS = SPANS.at(-1);

const short = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });

/** Adds an SVG element. Its text is never read as markup. */
function add(parent, name, attributes, text = "") {
  const element = document.createElementNS(parent.namespaceURI, name);
  for (const [key, value] of Object.entries(attributes)) element.setAttribute(key, value);
  element.textContent = text;
  return parent.appendChild(element);
}

/** Cuts out the middle of a label until it fits, since ids mostly differ at their ends. */
function shorten(label, width) {
  const letters = [...label.textContent];
  for (let kept = Math.min(letters.length >> 1, 16); kept > 0 && label.getComputedTextLength() > width; kept--) {
    label.textContent = `${letters.slice(0, kept).join("")}…${letters.slice(-kept).join("")}`;
  }
}

/** Draws the members on a ring, where each keeps its place, with a line from the leader to each other one. */
export function drawMembers(svg, members) {
  const count = members.length;
  // The radius of a member, the width of its label, and the two radii of the ring.
  const [r, room] = count > 6 ? [18, 78] : count > 3 ? [22, 112] : [26, 132];
  const [across, down] = count > 6 ? [130, 145] : count > 3 ? [112, 100] : [count > 1 ? 104 : 0, count > 2 ? 74 : 0];
  const places = members.map((member, index) => {
    const angle = 2 * Math.PI * (index / count - (count === 2 ? 0.25 : 0));
    return { ...member, x: across * Math.sin(angle), y: -down * Math.cos(angle) };
  });
  const margin = r + 44;
  const bottom = Math.max(0, ...places.map(({ y }) => y)) + margin;
  const top = -down - (down ? margin : r + 16); // Without a ring, no label is above.
  svg.setAttribute("viewBox", `-175 ${top} 350 ${bottom - top}`);
  svg.replaceChildren();

  const leader = places.find(({ tone }) => tone === "leader");
  for (const { x, y, tone } of leader ? places.filter((place) => place !== leader) : []) {
    add(svg, "line", { x1: leader.x, y1: leader.y, x2: x, y2: y, class: tone === "error" ? "broken" : "" });
  }
  for (const { x, y, id, role, tone, isVoter, isHere } of places) {
    const group = add(svg, "g", { transform: `translate(${x} ${y})`, "data-tone": tone });
    group.classList.toggle("learner", !isVoter);
    add(group, "title", {}, id);
    add(group, "circle", { r });
    add(group, "use", { href: `#sign-${tone}`, x: -0.6 * r, y: -0.6 * r, width: 1.2 * r, height: 1.2 * r });
    const line = y < -1 ? -r - 22 : r + 18; // On the outside, away from the lines.
    shorten(add(group, "text", { y: line, class: "id" }, id), room);
    const here = count > 4 ? "this page" : `${role} · this page`;
    add(group, "text", { y: line + 14 }, isHere ? here : role);
  }
}

/** The next round number, whose half is round too. */
function roundUp(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return power * [1, 2, 3, 4, 6, 8, 10].find((step) => step * power >= value * 0.999);
}

/** Draws points `{time, value, isNewLeader}`. A value of null is a gap. */
export function drawChart(svg, points, now, unit) {
  const { width, height } = svg.getBoundingClientRect();
  const [left, top, bottom] = [52, 16, height - 20];
  const span = SPANS.find((each) => each >= now - (points[0]?.time ?? now)) ?? MAX_SPAN_SECONDS;
  const shown = points.filter(({ time }) => time >= now - span);
  const values = shown.map(({ value }) => value).filter((value) => value !== null);
  const highest = Math.max(0, ...values);
  const scale = roundUp(highest || 2);
  const x = (time) => width - ((now - time) / span) * (width - left);
  const y = (value) => bottom - (value / scale) * (bottom - top);
  const period = span > 60 ? `${span / 60} min` : `${span} s`;

  svg.replaceChildren();
  for (const value of [0, scale / 2, scale]) {
    add(svg, "line", { class: "grid", x1: left, x2: width, y1: y(value), y2: y(value) });
    add(svg, "text", { x: left - 8, y: y(value) + 4, "text-anchor": "end" }, value ? short.format(value) + unit : "0");
  }
  add(svg, "text", { x: left, y: height - 3 }, `${period} ago`);
  add(svg, "text", { x: width, y: height - 3, "text-anchor": "end" }, "now");

  const changes = shown.filter(({ isNewLeader }) => isNewLeader).map(({ time }) => x(time));
  for (const at of changes) add(svg, "line", { class: "change", x1: at, x2: at, y1: top - 4, y2: bottom });
  if (changes.length) {
    add(svg, "text", { x: Math.min(changes.at(-1), width - 32), y: top - 8, "text-anchor": "middle" }, "new leader");
  }

  const runs = [[]];
  for (const { time, value } of shown) {
    if (value === null) runs.push([]);
    else runs.at(-1).push([x(time), y(value)]);
  }
  for (const run of runs.filter(({ length }) => length)) {
    add(svg, "path", { class: "area", d: `M${run[0][0]},${bottom} L${run.join(" ")} V${bottom}` });
    add(svg, "path", { class: "line", d: `M${run[0]} L${run.join(" ")}` }); // A single point makes a dot.
  }
  const range = `from ${short.format(Math.min(...values))} to ${short.format(highest)}${unit}`;
  svg.setAttribute("aria-label", `Last ${period}: ${values.length ? range : "no values"}.`);
}
