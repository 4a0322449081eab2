// Users, groups, roles, API keys and login providers.

import { html } from "../core/html.js";
import { TabbedPage } from "../parts/page.js";
import { Groups, NewGroup } from "./users/groups.js";
import { Keys, NewKey } from "./users/keys.js";
import { LoginProviders, NewLoginProvider } from "./users/providers.js";
import { NewRole, Roles } from "./users/roles.js";
import { List, NewUser } from "./users/list.js";

const TABS = [
  { path: "", name: "Users", needs: "GET /users", show: List, add: NewUser, command: ["user", "ls"] },
  { path: "groups", name: "Groups", needs: "GET /groups", show: Groups, add: NewGroup, command: ["group", "ls"] },
  { path: "roles", name: "Roles", needs: "GET /roles", show: Roles, add: NewRole, command: ["role", "ls"] },
  { path: "keys", name: "API keys", needs: "GET /auth/api-keys", show: Keys, add: NewKey, command: ["api-key", "ls"] },
  { path: "providers", name: "Login providers", needs: "GET /login-providers", show: LoginProviders, add: NewLoginProvider, command: ["login-provider", "ls"] },
];

/** @param {{path: string[]}} props */
export const Users = ({ path: [open] }) => html`<${TabbedPage} title="Users" page="users" tabs=${TABS} open=${open} />`;
