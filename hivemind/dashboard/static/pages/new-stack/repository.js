// Adapts the git form to what users paste and see: the URL of a branch's web page, and errors that name API fields.

/** The pages of a branch on GitHub, GitLab, Gitea and Forgejo. */
const BRANCH_PAGE = /^(https?:\/\/[^/]+\/[^/]+\/.+?)\/(?:-\/tree|tree|src\/branch)\/([^?#]+)/;
/** @type {Record<string, string>} */
const LABELS = { repository_url: "Repository URL", repository_secret: "Access token or SSH key", branch: "Branch", path: "Folder", format: "Build method", host_key: "Host key" };

/** Returns the repository of a branch's page, and the rest of its path; null for other URLs. @param {string} url */
export function parseBranchPage(url) {
  const [, repository, rest] = url.match(BRANCH_PAGE) ?? [];
  return repository ? { repository, rest: decodeURIComponent(rest).replace(/\/+$/, "") } : null;
}

/** Splits the rest of a page's path. Both the branch and the folder may contain slashes. @param {string} rest @param {string[]} branches */
export function splitBranch(rest, branches) {
  const branch = branches.find((one) => `${rest}/`.startsWith(`${one}/`)) ?? rest.split("/")[0];
  return { branch, path: rest.slice(branch.length + 1) };
}

/** Replaces the API's field names in an error with the labels of the form. @param {string} message */
export const nameFields = (message) =>
  message
    .replace(/^(\w+): /, (whole, field) => (Object.hasOwn(LABELS, field) ? `${LABELS[field]}: ` : whole))
    .replace("set repository_secret", "enter an access token or SSH key")
    .replace(/\brepository_(url|secret)\b/g, (field) => `"${LABELS[field]}"`);
