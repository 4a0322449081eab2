// The compose files that this page has submitted. A rollback restores the stack's previous file, which would lose the edit.
// They stay in memory only, because variables may be passwords.

import { greeting } from "../../core/session.js";

/** @typedef {{number: number, source: import("../deploy/compose-files.js").ComposeFiles, shell: string}} Draft */

/** @type {Map<string, Draft>} */
const drafts = new Map();

/** @param {string} stack */
const keyOf = (stack) => `${greeting.value?.user_id}/${stack}`;

/** @param {string} stack @param {Draft} draft */
export const keepDraft = (stack, draft) => drafts.set(keyOf(stack), draft);

/** The files of the stack's last deploy, if it was submitted here and rolled back. @param {any} stack */
export function findRolledBackDraft({ name, last_deploy: deploy }) {
  const draft = drafts.get(keyOf(name));
  return draft?.number === deploy?.number && ["rolling_back", "rolled_back"].includes(deploy?.status) ? draft : undefined;
}
