// "New stack": from a git repository, a compose file, an image or a template.

import { html } from "../core/html.js";
import { TabbedPage } from "../parts/page.js";
import { Templates } from "./catalog.js";
import { ComposeForm } from "./deploy/compose-form.js";
import { GitForm } from "./new-stack/git.js";
import { ImageForm } from "./new-stack/image.js";

/** The forms show their own commands. @type {import("../parts/page.js").Tab[]} */
const TABS = [
  { path: "", name: "Git", needs: "POST /cicd/pipelines", show: GitForm },
  { path: "compose", name: "Compose file", needs: "POST /deploy", show: () => html`<${ComposeForm} stack="" />` },
  { path: "image", name: "Image", needs: "POST /deploy", show: ImageForm },
  { path: "template", name: "Template", needs: "GET /catalog/templates", show: Templates, command: ["catalog", "search"] },
];

/** @param {{path: string[]}} props */
export const NewStack = ({ path }) => html`<${TabbedPage} title="New stack" up=${[["Stacks", "stacks"]]} page="new" tabs=${TABS} open=${path[0]} />`;
