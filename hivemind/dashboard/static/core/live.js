// Live data: a component that calls `useLive("/apps/web")` is rendered again when the answer changes.
//
// Each path is asked once for all components, by requests that the node answers as soon as there is something new. The
// last answer stays while nothing can be read, and is shown at once when the user comes back to a page.

import { dataOf, withQuery } from "./api.js";
import { request } from "./connection.js";
import { useEffect, useMemo, useState } from "./html.js";
import { greeting } from "./session.js";

const WAIT_S = 60;
const SETTLE_MS = 300;
const RETRY_MS = 3000;
const KEPT = 100;
const PAGE = 1000;

/**
 * @typedef {object} Live
 * @property {any} data undefined until the first answer
 * @property {import("./api.js").ApiError | Error | null} error why there is no present answer
 */

/** @typedef {number | ((data: any) => number | undefined)} Period seconds, or a function of the last answer that may return some */

class Source {
  /** @param {string} path @param {Period} everyS */
  constructor(path, everyS) {
    this.path = path;
    this.everyS = everyS;
    /** @type {Live} */
    this.live = { data: undefined, error: null };
    /** @type {Set<() => void>} */
    this.readers = new Set();
    /** @type {AbortController | null} */
    this.running = null;
    /** @type {string | null} */
    this.tag = null;
    /** @type {number | null} */
    this.index = null;
  }

  /** @param {() => void} reader */
  read(reader) {
    this.readers.add(reader);
    if (!this.running) {
      this.running = new AbortController();
      this.run(this.running);
    }
    return () => {
      this.readers.delete(reader);
      if (!this.readers.size) {
        this.running?.abort();
        this.running = null;
      }
    };
  }

  /** @param {Live} live */
  show(live) {
    this.live = live;
    for (const reader of [...this.readers]) reader();
  }

  /** @param {AbortController} control */
  async run(control) {
    this.index = null; // The first answer comes at once.
    while (!control.signal.aborted) {
      const began = performance.now();
      try {
        await this.ask(control.signal);
      } catch (error) {
        if (control.signal.aborted) return;
        this.index = null;
        this.tag = null;
        this.show({ data: this.live.data, error: /** @type {Error} */ (error) });
        await pause(RETRY_MS);
      }
      // Slow answers are asked for less often.
      await pause(Math.max(SETTLE_MS, Math.min(5000, this.index === null ? 0 : (performance.now() - began) / 10)));
    }
  }

  /** @param {AbortSignal} signal */
  async ask(signal) {
    const everyS = typeof this.everyS === "number" ? this.everyS : (this.everyS(this.live.data) ?? WAIT_S);
    const path = withQuery(this.path, this.index === null ? {} : { wait: this.index, timeout: `${everyS}s` });
    const reply = await request("GET", path, { headers: this.tag ? { "if-none-match": this.tag } : {}, signal });
    this.index = reply.index;
    if (reply.status === 304) {
      if (this.live.error) this.show({ data: this.live.data, error: null });
      return;
    }
    const data = dataOf(reply);
    this.tag = reply.tag;
    this.show({ data, error: null });
  }
}

/** @type {Map<string, Source>} */
const sources = new Map();

/** @param {string} path @param {Period} everyS */
function sourceOf(path, everyS) {
  let source = sources.get(path);
  if (source) sources.delete(path);
  else source = new Source(path, everyS);
  sources.set(path, source);
  if (sources.size > KEPT) {
    const unused = [...sources].find(([, one]) => !one.readers.size);
    if (unused) sources.delete(unused[0]);
  }
  return source;
}

/** @param {number} ms */
const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

/** @type {string | undefined} */
let reader;
// Nothing of one user is shown to the next. All stays when the same one logs in again, with what is entered below it.
greeting.watch((seen) => {
  if (seen?.user_id !== reader) sources.clear();
  reader = seen?.user_id;
});

/**
 * The present answer of `GET path`.
 * @param {string | null} path below /api, with the query; null: nothing is read
 * @param {{every?: Period}} [options] `every`: seconds after which figures that change without an event, such as the load
 *   of nodes, are read again
 * @returns {Live}
 */
export function useLive(path, { every = WAIT_S } = {}) {
  const [, render] = useState({});
  const source = useMemo(() => (path === null ? null : sourceOf(path, every)), [path, every]);
  const shown = source?.live;
  useEffect(() => {
    if (source?.live !== shown) render({});
    return source?.read(() => render({}));
  }, [source]);
  return shown ?? { data: undefined, error: null };
}

/** The pages of a list. */
class Pages {
  constructor() {
    /** @type {Source[]} */
    this.sources = [];
    /** @type {(() => void)[]} */
    this.stops = [];
    /** @type {any[]} */
    this.answers = [];
    /** @type {any[] | undefined} */
    this.joined = undefined;
  }

  /** The rows of all pages; the same array until one changes. Undefined until all are there. */
  rows() {
    const answers = this.sources.map((source) => source.live.data);
    if (!answers.length || answers.includes(undefined)) return this.joined;
    if (answers.length !== this.answers.length || answers.some((answer, at) => answer !== this.answers[at])) {
      this.answers = answers;
      this.joined = answers.flatMap((answer) => Object.values(answer).find(Array.isArray) ?? []);
    }
    return this.joined;
  }
}

/**
 * All rows of a list, however many pages it has.
 * @param {string | null} path as in `useLive`
 * @param {{every?: Period, fields?: string}} [options] `fields`: the fields that are needed, separated by commas
 * @returns {{rows: any[] | undefined, error: Live["error"]}}
 */
export function useRows(path, { every = WAIT_S, fields } = {}) {
  const [, render] = useState({});
  const pages = useMemo(() => new Pages(), [path, fields]);
  useEffect(() => {
    if (path === null) return;
    const follow = () => {
      const total = pages.sources[0]?.live.data?.total ?? 1;
      const wanted = Math.max(1, Math.ceil(total / PAGE));
      while (pages.sources.length < wanted) {
        const offset = pages.sources.length * PAGE;
        const source = sourceOf(withQuery(path, { limit: PAGE, offset: offset || undefined, fields }), every);
        pages.sources.push(source);
        pages.stops.push(source.read(follow));
      }
      while (pages.sources.length > wanted) {
        pages.sources.pop();
        pages.stops.pop()?.();
      }
      render({});
    };
    follow();
    return () => {
      for (const stop of pages.stops) stop();
      pages.sources = [];
      pages.stops = [];
    };
  }, [pages]);
  return { rows: pages.rows(), error: pages.sources.find((source) => source.live.error)?.live.error ?? null };
}

/**
 * The result of a request that is too expensive to repeat at each change of the cluster. It is sent again when `inputs` change.
 * @param {() => Promise<any>} load @param {unknown[]} inputs
 * @returns {Live}
 */
export function useResponse(load, inputs) {
  const [result, setResult] = useState(/** @type {Live} */ ({ data: undefined, error: null }));
  useEffect(() => {
    let isCurrent = true;
    load().then(
      (data) => isCurrent && setResult({ data, error: null }),
      (error) => isCurrent && setResult({ data: undefined, error }),
    );
    return () => (isCurrent = false);
  }, inputs);
  return result;
}
