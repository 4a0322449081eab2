// All pages, in the order of the navigation.

import { Alerts } from "./pages/alerts.js";
import { Apps } from "./pages/apps.js";
import { Backups } from "./pages/backups.js";
import { Catalog } from "./pages/catalog.js";
import { Certificates } from "./pages/certificates.js";
import { Deploy } from "./pages/deploy.js";
import { Domains } from "./pages/domains.js";
import { Events } from "./pages/events.js";
import { Images } from "./pages/images.js";
import { Jobs } from "./pages/jobs.js";
import { Machines } from "./pages/machines.js";
import { Network } from "./pages/network.js";
import { NewStack } from "./pages/new-stack.js";
import { Nodes } from "./pages/nodes.js";
import { Overview } from "./pages/overview.js";
import { Owners } from "./pages/owners.js";
import { Pipelines } from "./pages/pipelines.js";
import { Configs, Secrets } from "./pages/secrets.js";
import { Settings } from "./pages/settings.js";
import { Stacks } from "./pages/stacks.js";
import { Tenants } from "./pages/tenants.js";
import { Users } from "./pages/users.js";
import { Databases, Kept, Volumes } from "./pages/volumes.js";

/**
 * @typedef {object} Entry
 * @property {string} path the first part of the page's URL
 * @property {string} name
 * @property {string} icon "": it is not in the navigation
 * @property {string} needs the operation without which the page has nothing to show; "": everybody sees it
 * @property {string} [under] the page that the navigation marks instead
 * @property {(props: {path: string[]}) => any} page gets the other parts of the URL
 */

/** Rare sections are folded until they are wanted. @type {{title: string, isRare?: boolean, entries: Entry[]}[]} */
export const SECTIONS = [
  {
    title: "",
    entries: [
      { path: "stacks", name: "Stacks", icon: "stacks", needs: "GET /stacks", page: Stacks },
      { path: "new", name: "New stack", icon: "", needs: "POST /deploy", page: NewStack, under: "stacks" },
      { path: "deploy", name: "Deploy", icon: "", needs: "POST /deploy", page: Deploy, under: "stacks" },
      { path: "nodes", name: "Nodes", icon: "nodes", needs: "GET /nodes", page: Nodes },
      { path: "backups", name: "Backups", icon: "backups", needs: "GET /backup-schedules", page: Backups },
      { path: "alerts", name: "Alerts", icon: "alerts", needs: "GET /alerts", page: Alerts },
      { path: "settings", name: "Settings", icon: "settings", needs: "GET /config", page: Settings },
    ],
  },
  {
    title: "More",
    isRare: true,
    entries: [
      { path: "", name: "Overview", icon: "overview", needs: "", page: Overview },
      { path: "apps", name: "Services", icon: "apps", needs: "GET /apps", page: Apps },
      { path: "domains", name: "Domains", icon: "domains", needs: "GET /domains", page: Domains },
      { path: "certificates", name: "Certificates", icon: "", needs: "GET /certificates", page: Certificates, under: "domains" },
      { path: "volumes", name: "Volumes", icon: "volumes", needs: "GET /volumes", page: Volumes },
      { path: "databases", name: "Databases", icon: "", needs: "GET /databases", page: Databases, under: "volumes" },
      { path: "kept-copies", name: "Kept copies", icon: "", needs: "GET /kept-copies", page: Kept, under: "volumes" },
      { path: "catalog", name: "Catalogue", icon: "catalog", needs: "GET /catalog/templates", page: Catalog },
      { path: "jobs", name: "Jobs", icon: "jobs", needs: "GET /jobs", page: Jobs },
      { path: "pipelines", name: "Pipelines", icon: "pipelines", needs: "GET /cicd/pipelines", page: Pipelines },
      { path: "secrets", name: "Secrets", icon: "secrets", needs: "GET /security/secrets", page: Secrets },
      { path: "configs", name: "Config files", icon: "", needs: "GET /config-files", page: Configs, under: "secrets" },
      { path: "images", name: "Images", icon: "images", needs: "GET /images/held", page: Images },
      { path: "network", name: "Network", icon: "network", needs: "GET /services", page: Network },
      { path: "machines", name: "Cloud", icon: "machines", needs: "GET /cloud/instances", page: Machines },
      { path: "events", name: "Events", icon: "events", needs: "GET /events", page: Events },
    ],
  },
  {
    title: "Administration",
    isRare: true,
    entries: [
      { path: "users", name: "Users", icon: "users", needs: "GET /users", page: Users },
      { path: "owners", name: "Owners", icon: "users", needs: "GET /owners", page: Owners },
      { path: "tenants", name: "Tenants", icon: "tenants", needs: "GET /tenants", page: Tenants },
    ],
  },
];
