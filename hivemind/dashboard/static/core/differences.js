// The differences between two specs, field by field.

export const HIDDEN = "••••••••";

/** The same as in `hivemind.progress.deploy_changes`, and a test compares them. */
const CREDENTIAL = /(^|\.)env\.[^=]*(pass|pwd|secret|token|key|auth|credential|salt)[^=]*=|:\/\/[^\s/@]*:[^\s/@]*@/i;

/** Whether a changed field looks like a password, which is shown only when the user asks for it. @param {{field: string, before?: string | null, after?: string | null}} row */
export const isCredential = ({ field, before, after }) => [before, after].some((value) => CREDENTIAL.test(`${field}=${value}`));

/** @param {any} value @param {string} [path] @returns {[string, string][]} */
function fields(value, path = "") {
  if (value === null || typeof value !== "object") return [[path, typeof value === "string" ? value : JSON.stringify(value)]];
  const entries = Object.entries(value);
  if (!entries.length) return path ? [[path, Array.isArray(value) ? "[]" : "{}"]] : [];
  return entries.flatMap(([name, inner]) => fields(inner, Array.isArray(value) ? `${path}[${name}]` : path ? `${path}.${name}` : name));
}

/**
 * @param {any} before
 * @param {any} after
 * @returns {{field: string, before: string | undefined, after: string | undefined}[]}
 */
export function differences(before, after) {
  const [old, now] = [new Map(fields(before)), new Map(fields(after))];
  return [...new Set([...old.keys(), ...now.keys()])]
    .sort()
    .filter((field) => old.get(field) !== now.get(field))
    .map((field) => ({ field, before: old.get(field), after: now.get(field) }));
}
