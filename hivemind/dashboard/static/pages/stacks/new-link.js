// The link to the page that creates a stack.

import { html } from "../../core/html.js";
import { may } from "../../core/session.js";
import { Icon } from "../../parts/icon.js";

export const NewStackLink = () => may("POST /deploy") && html`<a class="button primary" href="new"><${Icon} name="deploy" />New stack</a>`;
