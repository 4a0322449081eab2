// Reads metrics and logs at a fixed rate. `useLive` would also read them at each change of the cluster, which is too expensive.

import { get } from "../../../core/api.js";
import { useEffect, useState } from "../../../core/html.js";

/**
 * The latest response, read again every `everyS` while the page is visible. After an error, there is no data.
 * @param {string | null} path null: nothing is read
 * @param {number} everyS
 * @param {(now: number) => Record<string, unknown>} makeQuery gets the Unix time
 * @returns {import("../../../core/live.js").Live}
 */
export function usePolled(path, everyS, makeQuery) {
  const [result, setResult] = useState(/** @type {import("../../../core/live.js").Live} */ ({ data: undefined, error: null }));
  useEffect(() => {
    if (path === null) return undefined;
    let [isCurrent, isReading, timer] = [true, false, 0];
    const read = async () => {
      if (document.hidden || isReading) return;
      clearTimeout(timer);
      isReading = true;
      const next = await get(path, makeQuery(Math.floor(Date.now() / 1000))).then((data) => ({ data, error: null }), (error) => ({ data: undefined, error }));
      isReading = false;
      if (!isCurrent) return;
      setResult(next);
      timer = setTimeout(read, everyS * 1000);
    };
    read();
    document.addEventListener("visibilitychange", read);
    return () => {
      isCurrent = false;
      clearTimeout(timer);
      document.removeEventListener("visibilitychange", read);
    };
  }, [path, everyS, JSON.stringify(makeQuery(0))]);
  return result;
}
