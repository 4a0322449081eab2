// Ranges of ports: an app may have thousands, which no page can list one by one.

const MIN_RANGE = 10;

/**
 * `rows` with each long run as its first row, which gets the run's length as `count`; other rows get 1.
 * @param {any[]} rows
 * @param {string[]} rising the fields that are higher by 1 in each row of a run, unless they are empty
 * @param {string[]} same the fields that all rows of a run share
 */
export function joinRanges(rows, rising, same) {
  /** @type {any[][]} */
  const runs = [];
  for (const row of rows) {
    const last = runs.at(-1)?.at(-1);
    const follows = last && same.every((field) => row[field] === last[field]) && rising.every((field) => (row[field] || 0) === (last[field] ? last[field] + 1 : 0));
    if (follows) runs.at(-1)?.push(row);
    else runs.push([row]);
  }
  return runs.flatMap((run) => (run.length < MIN_RANGE ? run.map((row) => ({ ...row, count: 1 })) : [{ ...run[0], count: run.length }]));
}

/** The ports of an app. @param {any[]} ports */
export const portRanges = (ports) => joinRanges(ports, ["container_port", "host_port"], ["protocol", "host_address", "mode"]);

/** `80` or `40000-50000`. @param {number} first @param {number} count */
export const rangeText = (first, count) => (count > 1 ? `${first}-${first + count - 1}` : `${first}`);
