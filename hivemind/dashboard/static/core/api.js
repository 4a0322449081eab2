// Requests to the API: `await get("/apps/web")`, `await post("/scale", {name: "web", replicas: 3})`.

import { request, apiUrl } from "./connection.js";
import { token } from "./session.js";

/** The longest body that the connection takes. */
const MOST_BYTES = 900000;

/** A refusal by the API; `message` is for the user. */
export class ApiError extends Error {
  /** @param {number} status @param {string} code @param {string} message */
  constructor(status, code, message) {
    super(message);
    this.status = status;
    this.code = code;
  }
}

/** The data of a reply. Throws ApiError. @param {{status: number, body: any}} reply */
export function dataOf({ status, body }) {
  if (status < 400) return body?.data ?? body;
  const error = body?.error ?? {};
  throw new ApiError(status, error.code ?? "", error.message ?? `the node responded with status ${status}`);
}

/**
 * The path with a query; parameters that are undefined, null or "" are left out.
 * @param {string} path
 * @param {Record<string, unknown>} [parameters]
 */
export function withQuery(path, parameters = {}) {
  const given = Object.entries(parameters).filter(([, value]) => value !== undefined && value !== null && value !== "");
  if (!given.length) return path;
  return `${path}${path.includes("?") ? "&" : "?"}${new URLSearchParams(given.map(([name, value]) => [name, String(value)]))}`;
}

/** @param {string} method */
const sender = (method) =>
  /**
   * @param {string} path
   * @param {unknown} [body]
   * @param {Record<string, unknown>} [parameters]
   * @param {Record<string, string>} [headers]
   */
  async (path, body, parameters, headers = {}) => {
    const target = withQuery(path, parameters);
    if (body !== undefined && JSON.stringify(body).length > MOST_BYTES) return dataOf(await upload(method, target, body, headers));
    return dataOf(await request(method, target, { body, headers }));
  };

/** @param {string} method @param {string} target @param {unknown} body @param {Record<string, string>} more */
async function upload(method, target, body, more) {
  const headers = { ...more, Authorization: `Bearer ${token.value}`, "Content-Type": "application/json" };
  const answer = await fetch(apiUrl(target), { method, headers, body: JSON.stringify(body) });
  return { status: answer.status, body: await answer.json() };
}

/** @param {string} path @param {Record<string, unknown>} [parameters] */
export const get = async (path, parameters) => dataOf(await request("GET", withQuery(path, parameters)));
export const post = sender("POST");
export const put = sender("PUT");
export const patch = sender("PATCH");
export const del = sender("DELETE");

/** A part of a path: a name that may contain "/". @param {string} name */
export const part = (name) => encodeURIComponent(name);

/** What a GET request answers. Throws ApiError. @param {string} path */
export async function readFile(path) {
  const answer = await fetch(apiUrl(path), { headers: { Authorization: `Bearer ${token.value}` } });
  if (!answer.ok) dataOf({ status: answer.status, body: await answer.json().catch(() => null) });
  return answer.blob();
}

/**
 * Saves what a GET request answers as a file.
 * @param {string} path
 * @param {string} name of the file
 */
export const download = async (path, name) => saveFile(await readFile(path), name);

/** @param {Blob} content @param {string} name of the file */
export function saveFile(content, name) {
  const link = document.createElement("a");
  link.href = URL.createObjectURL(content);
  link.download = name;
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 60000);
}

/**
 * Sends the contents of a file.
 * @param {string} method
 * @param {string} path
 * @param {Blob} file
 */
export async function sendFile(method, path, file) {
  const headers = { Authorization: `Bearer ${token.value}`, "Content-Type": "application/octet-stream" };
  const answer = await fetch(apiUrl(path), { method, headers, body: file });
  return dataOf({ status: answer.status, body: await answer.json().catch(() => null) });
}
