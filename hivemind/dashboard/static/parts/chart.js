// Curves over time.

import uPlot from "../vendor/uplot.js";
import { html, useEffect, useMemo, useRef, useState } from "../core/html.js";

const Plot = /** @type {any} */ (uPlot);
const HEIGHT = 132;
const COLOURS = 6;
const POWERS = Array.from({ length: 50 }, (_, power) => 2 ** power);

/**
 * @typedef {object} Curve
 * @property {string} name
 * @property {(number | null)[]} values one for each interval
 */

/**
 * @param {object} props
 * @param {string} props.title
 * @param {number} props.start unix time of the first interval
 * @param {number} props.stepS
 * @param {Curve[]} props.curves
 * @param {(value: number | null | undefined) => string} props.format
 * @param {number} [props.top] the lowest upper end of the scale
 * @param {boolean} [props.binary] whether the scale has steps of powers of 2, as for bytes
 */
export function Chart({ title, start, stepS, curves, format, top = 0, binary = false }) {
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
        height: HEIGHT,
        legend: { show: false },
        cursor: { y: false, points: { size: 6 }, drag: { x: false, y: false }, sync: { key: "time" } },
        scales: { y: { range: (/** @type {any} */ _, /** @type {number} */ __, /** @type {number} */ most) => [0, Math.max(top, most * 1.1) || 1] } },
        axes: [
          { ...axis, grid: { show: false }, size: 28, gap: 10, space: 64, values: (/** @type {any} */ _, /** @type {number[]} */ times) => times.map(clock) },
          { ...axis, size: 62, gap: 4, space: 32, ...(binary && { incrs: POWERS }), values: (/** @type {any} */ _, /** @type {number[]} */ values) => values.map(format) },
        ],
        series: [
          {},
          ...shown.map((curve, number) => ({
            label: curve.name,
            stroke: colour(`--chart-${number + 1}`),
            fill: shown.length === 1 ? `${colour("--chart-1")}1c` : undefined,
            width: 1.5,
            points: { show: curve.values.filter((value) => value !== null).length < 2 },
          })),
        ],
        hooks: { setCursor: [(/** @type {any} */ one) => setAt(one.cursor.idx ?? null)] },
      },
      data,
      element,
    );
    plot.current = made;
    const watch = new ResizeObserver(() => element.clientWidth && made.setSize({ width: element.clientWidth, height: HEIGHT }));
    watch.observe(element);
    return () => {
      watch.disconnect();
      made.destroy();
      plot.current = null;
    };
  }, [names, theme, some]);
  useEffect(() => plot.current?.setData(data), [data]);

  const seen = at === null ? length - 1 : at;
  const now = (/** @type {Curve} */ curve) => format(at === null ? lastOf(curve.values) : curve.values[seen]);
  return html`<figure class="chart">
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
      ? html`<div ref=${place} class="plot" role="img" aria-label=${`${title}: ${shown.map((curve) => `${curve.name} ${format(lastOf(curve.values))}`).join(", ")}`}></div>`
      : html`<p class="nothing">No data for this period.</p>`}
  </figure>`;
}

/** @param {(number | null)[]} values */
const lastOf = (values) => values.findLast((value) => value !== null && value !== undefined) ?? null;

/** @param {number} time */
const clock = (time) => new Date(time * 1000).toLocaleTimeString([], { hour: "2-digit", minute: "2-digit" });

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
