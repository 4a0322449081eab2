// Deploys that the cluster finishes or rolls back as a whole.

import { ApiError } from "../../core/api.js";

const NOT_ATOMIC = "Until all nodes are upgraded, this deploy is applied all at once, and is not rolled back as a whole. `hivemind stack deploy` does that.";

/**
 * The plan of a deploy. Its `atomic` is what the deploy itself must send.
 * @param {(fields: {dry_run: true, atomic: boolean}) => Promise<any>} send makes the request with these further fields
 */
export async function planAtomically(send) {
  try {
    return { ...(await send({ dry_run: true, atomic: true })), atomic: true };
  } catch (error) {
    if (!(error instanceof ApiError && error.status === 409 && error.message.includes("needs feature level"))) throw error;
  }
  const plan = await send({ dry_run: true, atomic: false });
  return { ...plan, atomic: false, warnings: [...plan.warnings, NOT_ATOMIC] };
}
