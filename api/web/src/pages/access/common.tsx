// Links, labels and action lists that the Access pages share.
import * as actions from "../../actions/catalog/access";
import type { Schema } from "../../api";
import { href, Status } from "../../ui";

export type Identity = Schema<"Identity">;

export const identityActions = [
  actions.joinGroup,
  actions.resetUser,
  actions.enableIdentity,
  actions.disableIdentity,
  actions.deleteIdentity,
  actions.deleteToken,
];
export const groupActions = [actions.grantRole, actions.renameGroup, actions.deleteGroup];

export const groupHref = ({ name }: { name: string }) => href(["access", "groups", name]);
export const identityHref = ({ authentication_method, id }: Identity) =>
  href(["access", "identities", authentication_method, id]);
export const identityKey = ({ authentication_method, id }: Identity) => `${authentication_method}/${id}`;

const METHOD_LABELS: Record<string, string> = {
  local: "Local user",
  oidc: "Single sign-on",
  tls: "Certificate",
  bearer: "API token",
  unix: "Unix socket",
};

export function methodLabelOf({ authentication_method: method }: Pick<Identity, "authentication_method">): string {
  return METHOD_LABELS[method] ?? method;
}

export function scopeLabelOf(permission: Schema<"Permission">): string {
  const project = actions.projectOf(permission);
  return project ? `project ${project}` : "the server";
}

export const describePermission = (permission: Schema<"Permission">) =>
  `${permission.entitlement} on ${scopeLabelOf(permission)}`;

/**
 * Returns the status label of an identity. An API token is also refused if the user who created it (its `maker`) is
 * disabled, or must log in again at the identity provider.
 */
export function stateOf({ disabled, maker_disabled, maker_logged_out, has_password, type, expires_at }: Identity) {
  const expiry = Date.parse(expires_at ?? "");
  if (disabled || maker_disabled) return "Disabled";
  if (expiry > 0 && expiry < Date.now()) return "Expired";
  if (maker_logged_out) return "Suspended";
  return has_password === false || type.includes("pending") ? "Invited" : "Active";
}

/** The color scheme in which each status is shown. */
const TONES = {
  Active: "good",
  Invited: "busy",
  Disabled: "neutral",
  Expired: "warning",
  Suspended: "warning",
} as const;

export function IdentityStatus({ identity }: { identity: Identity }) {
  return <Status tone={TONES[stateOf(identity)]}>{stateOf(identity)}</Status>;
}

/**
 * Returns the text of the Groups column. A certificate in the trust store has rights without a group, so its type is
 * shown instead.
 */
export function groupsOf({ groups, type }: Identity): string {
  return groups.join(", ") || (/\((un)?restricted\)|Metrics/.test(type) ? type : "");
}
