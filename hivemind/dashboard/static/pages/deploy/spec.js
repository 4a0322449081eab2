// The settings of an app that have fields.

import { lines, mounts, number, size, text, variables, words } from "../../parts/settings.js";
import { findStack } from "../../parts/stack-note.js";

/** @param {any} port */
const portText = (port) =>
  `${port.host_address ? `${port.host_address}:` : ""}${port.host_port ? `${port.host_port}:` : ""}${port.container_port}${port.protocol === "udp" ? "/udp" : ""}${port.mode === "host" ? ",mode=host" : ""}`;
/** @param {any} route */
const domainText = (route) => `${route.tls === "off" ? "http://" : ""}${route.domain}${!route.path || route.path === "/" ? "" : route.path}${route.port ? `=${route.port}` : ""}`;
/** @param {any} volume */
const volumeText = (volume) => `${volume.name}:${volume.mount_path}${volume.read_only ? ":ro" : ""}`;

/** @param {string} line */
function port(line) {
  const [, address, host, container, protocol, mode] = line.match(/^(?:(?:([\d.]+|\[[\da-f:]+\]):)?(\d+):)?(\d+)(?:\/(tcp|udp))?(,mode=host)?$/i) ?? [];
  if (!container) throw new Error(`Ports: expected 8080:80 or 80, got "${line}"`);
  return {
    container_port: Number(container),
    ...(host && { host_port: Number(host) }),
    ...(address && { host_address: address.replace(/[[\]]/g, "") }),
    ...(protocol?.toLowerCase() === "udp" && { protocol: "udp" }),
    ...(mode && { mode: "host" }),
  };
}

/** @param {string} line */
export function route(line) {
  const [, scheme, domain, path, target] = line.match(/^(https?:\/\/)?([^/=\s:]+)(\/[^=\s]*)?(?:=(\S+))?$/) ?? [];
  if (!domain) throw new Error(`Domains: expected shop.example.com or shop.example.com/path, got "${line}"`);
  return {
    domain,
    ...(path && path !== "/" && { path }),
    ...(scheme === "http://" && { tls: "off" }),
    ...(target && { port: /^\d+$/.test(target) ? Number(target) : target }),
  };
}

/** @param {string} line */
function volume(line) {
  const [, name, path, mode] = line.match(/^([^:/\s]+):(\/[^:]*)(?::(ro|rw))?$/) ?? [];
  if (!name) throw new Error(`Volumes: expected data:/path/in/container, got "${line}"`);
  return { name, mount_path: path, ...(mode === "ro" && { read_only: true }) };
}

export const VOLUMES = lines("volumes", "--volume", volumeText, volume);

/** @type {import("../../parts/settings.js").Settings} */
export const APP = {
  name: text("name", "--name"),
  namespace: text("namespace", "--namespace", "default"),
  image: text("image", "--image"),
  replicas: number("replicas", "--replicas", "1"),
  ports: lines("ports", "--port", portText, port),
  domains: lines("routes", "--domain", domainText, route),
  env: variables("env", "--env"),
  secrets: mounts("secrets", "--secret"),
  configs: mounts("configs", "--config"),
  volumes: VOLUMES,
  cpu: number("resources.cpu_limit", "--cpu-limit"),
  memory: size("resources.memory_limit", "--memory-limit"),
  check: { ...text("health_check", "--health-http"), write: (check) => (check?.http ? (check.http.path ?? "/") : ""), read: (path) => ({ http: { path: path.trim() } }) },
  updates: {
    ...text("image_updates", "--image-updates"),
    write: (updates) => [updates?.mode, updates?.interval].filter(Boolean).join("@"),
    read: (line) => {
      const [mode, interval] = line.trim().split("@");
      return mode === "off" ? null : { mode, ...(interval && { interval }) };
    },
  },
  database: text("database", "--database"),
  withoutCopy: text("without_copy", "--without-copy"),
  args: words("args"),
};

/** Whether a stack has generated this mount for a secret variable or a database's password. @param {any} mount */
const isGeneratedSecret = ({ name, env }) => Boolean(env) && (env.startsWith("HIVEMIND_SECRET_") || /^setting\.[a-z0-9-]*-[0-9a-f]{6}$/.test(name));

/** A spec as its form shows it. In a stack, the generated secrets belong to the stack's variables. @param {any} spec */
export function withoutGeneratedSecrets(spec) {
  if (!findStack(spec)) return spec;
  const { secrets = [], ...others } = spec;
  const own = secrets.filter((/** @type {any} */ one) => !isGeneratedSecret(one));
  return own.length ? { ...spec, secrets: own } : others;
}

/** Reverses `withoutGeneratedSecrets` for an edited spec. @param {any} spec @param {any} before */
export function withGeneratedSecrets(spec, before) {
  const generated = (before.secrets ?? []).filter(isGeneratedSecret);
  if (!findStack(before) || !generated.length) return spec;
  const isSame = JSON.stringify(spec.secrets) === JSON.stringify(withoutGeneratedSecrets(before).secrets);
  return { ...spec, secrets: isSame ? before.secrets : [...(spec.secrets ?? []), ...generated] };
}

/** The spec with a changed image, whose digest is looked up again. @param {any} spec @param {any} before */
export function withImage(spec, before) {
  if (spec.image === before.image) return spec;
  const { image_digest, image_architectures, ...others } = spec;
  return others;
}

/** The spec of a stack's service, whose HTTP check sends the domain if the form has changed it. @param {any} spec @param {any} before */
export function withCheckHost(spec, before) {
  const { http } = spec.health_check ?? {};
  if (!http || http.headers || APP.check.write(spec.health_check) === APP.check.write(before.health_check)) return spec;
  return { ...spec, health_check: { ...spec.health_check, http: { ...http, headers: { "Hivemind-Host": "auto" } } } };
}

/** The spec with the container ports that only its domains name. Throws an Error for the user. @param {any} spec */
export function withPorts(spec) {
  const { ports = [], routes = [] } = spec;
  const known = ports.map((/** @type {any} */ one) => one.container_port);
  const named = new Set(routes.map((/** @type {any} */ one) => one.port));
  const added = [...named].filter((port) => typeof port === "number" && !known.includes(port)).map((port) => ({ container_port: port }));
  const open = routes.find((/** @type {any} */ one) => !one.redirect);
  if (open && !ports.length && !added.length) throw new Error(`Domains: expected a container port, as in ${open.domain}=80`);
  return added.length ? { ...spec, ports: [...ports, ...added] } : spec;
}
