// The form fields for where backups are stored.

import { html } from "../../core/html.js";

export const NO_TARGET = { target: "s3", directory: "", bucket: "", prefix: "", endpoint: "", region: "", key: "", secret: "" };
export const SECRET = { type: "password", more: { autocomplete: "new-password" } };

/** @param {typeof NO_TARGET} form @param {(name: any, label: string, props?: any) => any} field @param {string} directoryHint */
export const targetFields = (form, field, directoryHint) =>
  html`${field("target", "Destination", { type: "choice", options: [["s3", "S3 or S3-compatible storage"], ["directory", "A directory on the node"]] })}
  ${form.target === "s3"
    ? html`${field("bucket", "Bucket", { required: true })} ${field("prefix", "Prefix")} ${field("endpoint", "Endpoint", { hint: "Leave empty for AWS." })} ${field("region", "Region")}
        ${field("key", "Access key ID", { hint: "Leave empty to use the node's IAM role." })} ${field("secret", "Secret access key", SECRET)}`
    : field("directory", "Directory", { required: true, hint: directoryHint })}`;

/** The target for the API, and its location and S3 flags for the command line. @param {typeof NO_TARGET} form */
export function readTarget(form) {
  if (form.target !== "s3") return { target: { type: "directory", path: form.directory }, location: form.directory || "DIR", prefix: "", flags: [] };
  // A folder, as in s3://BUCKET/PREFIX.
  const prefix = `${form.prefix.trim()}/`.replace(/\/+$/, "/").replace(/^\/+/, "");
  const fields = { type: "s3", bucket: form.bucket, prefix, endpoint: form.endpoint, region: form.region, access_key_id: form.key, secret_access_key: form.secret };
  const flags = [["--s3-endpoint", form.endpoint], ["--s3-region", form.region], ["--s3-access-key-id", form.key], ["--s3-secret-key-file", form.secret && "key.txt"]];
  return {
    target: Object.fromEntries(Object.entries(fields).filter(([, value]) => value)),
    location: `s3://${form.bucket || "BUCKET"}/${prefix}`,
    prefix,
    flags: flags.filter(([, value]) => value).flat(),
  };
}
