// Icons as paths in a square of 24, drawn with the text's colour.

import { html } from "../core/html.js";

const PATHS = /** @type {Record<string, string>} */ ({
  overview: "M4 13h6V4H4zM14 20h6v-9h-6zM4 20h6v-3H4zM14 4v3h6V4z",
  apps: "M12 3l8 4.5v9L12 21l-8-4.5v-9zM4 7.5l8 4.5 8-4.5M12 12v9",
  stacks: "M12 3l9 5-9 5-9-5zM3 12.5l9 5 9-5M3 17l9 5 9-5",
  catalog: "M4 4h6v6H4zM14 4h6v6h-6zM4 14h6v6H4zM17 14v6M14 17h6",
  deploy: "M12 5v14M5 12h14",
  jobs: "M12 7v5l3 2M21 12a9 9 0 1 1-18 0 9 9 0 0 1 18 0z",
  pipelines: "M6 3v12M18 9a3 3 0 1 0 0-6 3 3 0 0 0 0 6zM6 21a3 3 0 1 0 0-6 3 3 0 0 0 0 6zM18 9a9 9 0 0 1-9 9",
  domains: "M21 12a9 9 0 1 1-18 0 9 9 0 0 1 18 0zM3 12h18M12 3c2.5 2.5 3.8 5.6 3.8 9S14.500 18.500 12 21c-2.500-2.500-3.800-5.600-3.800-9S9.500 5.500 12 3z",
  nodes: "M4 4h16v6H4zM4 14h16v6H4zM8 7h.01M8 17h.01",
  machines: "M7 18a4.500 4.500 0 0 1-.500-9 6 6 0 0 1 11.500 1.500A3.800 3.800 0 0 1 17.500 18zM12 12v5M9.500 14.500h5",
  volumes: "M12 8c4.400 0 8-1.300 8-3s-3.600-3-8-3-8 1.300-8 3 3.600 3 8 3zM4 5v14c0 1.700 3.600 3 8 3s8-1.300 8-3V5M4 12c0 1.700 3.600 3 8 3s8-1.300 8-3",
  backups: "M3 4h18v5H3zM5 9v11h14V9M10 13h4",
  network: "M12 8a3 3 0 1 0 0-6 3 3 0 0 0 0 6zM5 22a3 3 0 1 0 0-6 3 3 0 0 0 0 6zM19 22a3 3 0 1 0 0-6 3 3 0 0 0 0 6zM12 8v4M5 16v-1.500C5 13 6 12 7.500 12h9c1.500 0 2.500 1 2.500 2.500V16",
  images: "M3 5h18v14H3zM3 10h18M8 5v5",
  secrets: "M7 11V7a5 5 0 0 1 10 0v4M5 11h14v10H5zM12 15v2",
  events: "M22 12h-4l-3 8L9 4l-3 8H2",
  alerts: "M12 3l10 17H2zM12 10v4M12 17h.01",
  users: "M16 21v-2a4 4 0 0 0-4-4H6a4 4 0 0 0-4 4v2M9 11a4 4 0 1 0 0-8 4 4 0 0 0 0 8zM22 21v-2a4 4 0 0 0-3-3.900M16 3.100a4 4 0 0 1 0 7.800",
  tenants: "M3 21h18M5 21V5l8-2v18M13 9h6v12M8 8h2M8 12h2M8 16h2M16 13h.01M16 17h.01",
  settings: "M4 7h10M18 7h2M4 17h2M10 17h10M16 9.500a2.500 2.500 0 1 0 0-5 2.500 2.500 0 0 0 0 5zM8 19.500a2.500 2.500 0 1 0 0-5 2.500 2.500 0 0 0 0 5z",
  search: "M11 18a7 7 0 1 0 0-14 7 7 0 0 0 0 14zM20 20l-4-4",
  save: "M12 4v11M7.500 10.500L12 15l4.500-4.500M5 20h14",
  copy: "M9 9h11v11H9zM5 15H4V4h11v1",
  check: "M5 12.500l4.500 4.500L19 7",
  close: "M6 6l12 12M18 6L6 18",
  menu: "M4 7h16M4 12h16M4 17h16",
  external: "M14 4h6v6M20 4l-9 9M18 14v6H4V6h6",
  more: "M5 12h.01M12 12h.01M19 12h.01",
  chevron: "M9 6l6 6-6 6",
  logout: "M9 21H4V3h5M16 17l5-5-5-5M21 12H9",
  theme: "M21 13a9 9 0 1 1-10-10 7 7 0 0 0 10 10z",
  terminal: "M4 17l6-5-6-5M12 19h8",
  refresh: "M20 11a8 8 0 1 0-.600 4M20 4v7h-7",
});

/** @param {{name: string}} props */
export const Icon = ({ name }) =>
  html`<svg class="symbol" viewBox="0 0 24 24" aria-hidden="true"><path d=${PATHS[name] ?? ""} /></svg>`;
