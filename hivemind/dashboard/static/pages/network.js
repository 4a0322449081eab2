// Services with their endpoints, published ports, floating addresses, network policies, and the network between the nodes.

import { html } from "../core/html.js";
import { TabbedPage } from "../parts/page.js";
import { Address, Addresses, NewAddress } from "./network/addresses.js";
import { Overlay } from "./network/overlay.js";
import { NewPolicy, Policies } from "./network/policies.js";
import { Ports } from "./network/ports.js";
import { Service } from "./network/service.js";
import { NewService, Services } from "./network/services.js";

const TABS = [
  { path: "", name: "Load balancers", needs: "GET /services", show: Services, command: ["service", "ls"], add: NewService },
  { path: "ports", name: "Published ports", needs: "GET /apps", show: Ports, command: ["app", "ls"] },
  { path: "addresses", name: "Floating addresses", needs: "GET /addresses", show: Addresses, command: ["address", "ls"], add: NewAddress },
  { path: "policies", name: "Policies", needs: "GET /security/network-policies", show: Policies, command: ["network-policy", "ls"], add: NewPolicy },
  { path: "overlay", name: "Between the nodes", needs: "GET /overlay", show: Overlay, command: ["overlay", "info"] },
];

/** @param {{path: string[]}} props */
export function Network({ path: [open, name] }) {
  if (open === "services" && name) return html`<${Service} key=${name} name=${name} />`;
  if (open === "addresses" && name) return html`<${Address} key=${name} address=${name} />`;
  return html`<${TabbedPage} title="Network" page="network" tabs=${TABS} open=${open} />`;
}
