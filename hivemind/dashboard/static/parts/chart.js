// Curves over time.

import uPlot from "../vendor/uplot.js";
import { html, useEffect, useMemo, useRef, useState } from "../core/html.js";

const Plot = /** @type {any} */ (uPlot);
const HEIGHT = 132;
/** A value is current for this long. Nodes sample every 15 s. */
const CURRENT_S = 30;
const COLOURS = 6;
const POWERS = Array.from({ length: 50 }, (_, power) => 2 ** power);

/**
 * @typedef {object} Curve
 * @property {string} name
 * @property {(number | null)[]} values one for each interval
 */

/** @typedef {{time: number, label: string, isBad: boolean}} Mark an event, such as a deploy, at a Unix time */

/**
 * @param {object} props
 * @param {string} props.title
 * @param {number} props.start unix time of the first interval
 * @param {number} props.stepS
 * @param {Curve[]} props.curves
 * @param {(value: number | null | undefined) => string} props.format
 * @param {(value: number) => string} [props.formatTick] for the scale
 * @param {number} [props.top] the lowest upper end of the scale
 * @param {boolean} [props.binary] whether the scale has steps of powers of 2, as for bytes
 * @param {Mark[]} [props.marks] newest first
 * @param {number} [props.height]
 */
export function Chart({ title, start, stepS, curves, format, formatTick = format, top = 0, binary = false, marks = [], height = HEIGHT }) {
  const place = useRef(/** @type {HTMLElement | null} */ (null));
  const plot = useRef(/** @type {any} */ (null));
  const [at, setAt] = useState(/** @type {number | null} */ (null));
  const [theme, setTheme] = useState(0);
  const shown = useMemo(() => (curves.length > COLOURS ? [total(curves)] : curves), [curves]);
  const length = Math.max(0, ...shown.map((curve) => curve.values.length));
  const data = useMemo(
    () => [Array.from({ length }, (_, number) => start + number * stepS), ...shown.map((curve) => curve.values)],
    [shown, start, stepS],
  );
  const some = shown.some((curve) => lastOf(curve.values) !== null);
  // The last interval is drawn at its start, but its events may be later.
  const inRange = marks.filter(({ time }) => time >= start).map((mark) => ({ ...mark, time: Math.min(mark.time, start + (length - 1) * stepS) }));
  const drawn = useRef(inRange);
  drawn.current = inRange;
  const names = shown.map((curve) => curve.name).join("\n");

  useEffect(() => {
    const change = () => setTheme((number) => number + 1);
    addEventListener("themechange", change);
    return () => removeEventListener("themechange", change);
  }, []);

  useEffect(() => {
    const element = place.current;
    if (!element) return;
    const style = getComputedStyle(document.documentElement);
    const colour = (/** @type {string} */ name) => style.getPropertyValue(name).trim();
    const grid = { stroke: colour("--line"), width: 1 };
    const axis = { stroke: colour("--faint"), grid, ticks: { show: false }, font: "11px system-ui" };
    const made = new Plot(
      {
        width: element.clientWidth,
        height,
        legend: { show: false },
        cursor: { y: false, points: { size: 6 }, drag: { x: false, y: false }, sync: { key: "time" } },
        scales: { y: { range: (/** @type {any} */ _, /** @type {number} */ __, /** @type {number} */ most) => [0, Math.max(top, most * 1.1) || 1] } },
        axes: [
          { ...axis, grid: { show: false }, size: 28, gap: 10, space: 64, values: (/** @type {any} */ _, /** @type {number[]} */ times) => times.map(clock) },
          { ...axis, size: 62, gap: 4, space: height < HEIGHT ? 18 : 32, ...(binary && { incrs: POWERS }), values: (/** @type {any} */ _, /** @type {number[]} */ values) => values.map(formatTick) },
        ],
        series: [
          {},
          ...shown.map((curve, number) => ({
            label: curve.name,
            stroke: colour(`--chart-${number + 1}`),
            fill: shown.length === 1 ? `${colour("--chart-1")}1c` : undefined,
            width: 1.5,
            points: { show: true, size: 4, filter: listLonePoints },
          })),
        ],
        hooks: { setCursor: [(/** @type {any} */ one) => setAt(one.cursor.idx ?? null)], draw: [(/** @type {any} */ one) => drawMarks(one, drawn.current, colour)] },
      },
      data,
      element,
    );
    plot.current = made;
    const watch = new ResizeObserver(() => element.clientWidth && made.setSize({ width: element.clientWidth, height }));
    watch.observe(element);
    return () => {
      watch.disconnect();
      made.destroy();
      plot.current = null;
    };
  }, [names, theme, some]);
  useEffect(() => plot.current?.setData(data), [data, JSON.stringify(inRange)]);

  const seen = at === null ? length - 1 : at;
  const now = (/** @type {Curve} */ curve) => format(at === null ? findCurrent(curve.values, stepS) : curve.values[seen]);
  return html`<figure class="chart" style=${{ "--height": `${height}px` }}>
    <figcaption>
      <h3>${title}</h3>
      <span class=${shown.length > 1 ? "values many" : "values"}>
        ${at !== null && html`<time>${clock(start + seen * stepS)}</time>`}
        ${shown.map(
          (curve, number) =>
            html`<span key=${curve.name}><i class=${`colour-${number + 1}`}></i>${shown.length > 1 ? `${curve.name} ` : ""}<b>${now(curve)}</b></span>`,
        )}
      </span>
    </figcaption>
    ${some
      ? html`<div ref=${place} class="plot" role="img" aria-label=${`${title}: ${shown.map((curve) => `${curve.name} ${format(findCurrent(curve.values, stepS))}`).join(", ")}${inRange.map((mark) => `; ${mark.label} at ${clock(mark.time)}`).join("")}`}></div>`
      : html`<p class="nothing">No data for this period.</p>`}
  </figure>`;
}

/** @param {(number | null)[]} values */
const lastOf = (values) => values.findLast((value) => value !== null && value !== undefined) ?? null;

/** The newest value, or null if there is no recent one. @param {(number | null)[]} values up to now @param {number} stepS */
export const findCurrent = (values, stepS) => lastOf(values.slice(-1 - Math.ceil(CURRENT_S / stepS)));

/** The indexes of the values between two gaps, which no line would show. @param {any} plot @param {number} series */
function listLonePoints(plot, series) {
  const has = (/** @type {number} */ at) => (plot.data[series][at] ?? null) !== null;
  return [...plot.data[series].keys()].filter((at) => has(at) && !has(at - 1) && !has(at + 1));
}

/** Draws a dashed line for each mark. Where labels would overlap, only the newest is drawn. @param {any} plot @param {Mark[]} marks @param {(name: string) => string} colour */
function drawMarks(plot, marks, colour) {
  const { ctx, bbox } = plot;
  const scale = devicePixelRatio;
  let free = Number.POSITIVE_INFINITY;
  ctx.save();
  Object.assign(ctx, { lineWidth: scale, font: `${11 * scale}px system-ui`, textAlign: "center", textBaseline: "bottom" });
  ctx.setLineDash([3 * scale, 3 * scale]);
  for (const { time, label, isBad } of marks) {
    const [x, half] = [plot.valToPos(time, "x", true), ctx.measureText(label).width / 2 + 2 * scale];
    ctx.strokeStyle = ctx.fillStyle = colour(isBad ? "--bad" : "--faint");
    ctx.beginPath();
    ctx.moveTo(x, bbox.top);
    ctx.lineTo(x, bbox.top + bbox.height);
    ctx.stroke();
    if (x + half > free) continue;
    ctx.fillText(label, x, bbox.top - scale);
    free = x - half;
  }
  ctx.restore();
}

/** @param {number} time */
const clock = (time) => new Date(time * 1000).toLocaleTimeString([], { hour: "2-digit", minute: "2-digit", hourCycle: "h23" });

/** @param {Curve[]} curves @param {string} [name] @returns {Curve} */
export function total(curves, name = "all") {
  const length = Math.max(0, ...curves.map((curve) => curve.values.length));
  const values = Array.from({ length }, (_, at) => {
    const known = curves.map((curve) => curve.values[at]).filter((value) => value !== null && value !== undefined);
    return known.length ? known.reduce((sum, value) => (sum ?? 0) + (value ?? 0), 0) : null;
  });
  return { name, values };
}

/** A small curve without axes. @param {{values: (number | null)[], label: string}} props */
export function Spark({ values, label }) {
  const most = Math.max(...values.map((value) => value ?? 0)) || 1;
  let path = "";
  values.forEach((value, at) => {
    if (value === null) return;
    const before = at > 0 && values[at - 1] !== null;
    path += `${before ? "L" : "M"}${((100 * at) / Math.max(1, values.length - 1)).toFixed(1)} ${(19 - (17 * value) / most).toFixed(1)}`;
  });
  return path && html`<svg class="spark" viewBox="0 0 100 20" preserveAspectRatio="none" role="img" aria-label=${label}><path d=${path} /></svg>`;
}
