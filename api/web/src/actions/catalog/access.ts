// Actions on groups, roles, identities, API tokens and logins.
//
// In an action, `need` is the required right: `tenancy` to manage restricted projects with their groups and identities,
// and `cluster` to change objects that belong to no project. `extension` is the required entry of `api_extensions`.
// `applies` decides whether the action is shown, and `blocked` returns the reason why it cannot run. `done` is the
// notification after success, `reveal` extracts a secret that a dialog shows once, and `next` is the page to open
// afterwards. A test uses `example` to check that `command` and `request` send the same request.
//
// In a confirmation, `lost` lists what the action destroys, and `typed` makes the user type the object's name. In a
// form field, `half` halves the width, and `free` allows any text besides the options.
import {
  Ban,
  CircleCheck,
  FileKey,
  KeyRound,
  LogOut,
  Minus,
  Pencil,
  Plus,
  RotateCcw,
  Trash2,
  UserPlus,
} from "lucide-react";
import { type ApiRequest, actionsOn, flag, href, list, optionsFrom, request, type Schema } from "../define.ts";

const extension = "access_management";

export const PROJECT_ROLES = [
  { value: "operator", label: "operator: everything in the project" },
  { value: "customer", label: "customer: use and reinstall instances, but not resize them" },
  { value: "can_operate_instances", label: "can_operate_instances: power, consoles, files, snapshots" },
  { value: "viewer", label: "viewer: read only" },
];
const SERVER_ROLES = [
  { value: "admin", label: "admin: everything" },
  { value: "project_manager", label: "project_manager: all restricted projects" },
  { value: "viewer", label: "viewer: read only, in all projects" },
  { value: "can_view_metrics", label: "can_view_metrics: only the metrics" },
];

const GROUPS = optionsFrom(list("/1.0/auth/groups", {}), ({ name }) => name);
const PROJECTS = optionsFrom(list("/1.0/projects", {}), ({ name }) => name);
const groupFlags = (groups: string[]) => groups.map((group) => flag("group", group));
const ifMatch = (etag: string | undefined) => (etag ? { "If-Match": etag } : {});

/** Returns the permission for a role (`entitlement`) in a project or, if `project` is empty, on the whole server. */
export function permission(project: string, entitlement: string): Schema<"Permission"> {
  return {
    entity_type: project ? "project" : "server",
    url: project ? `/1.0/projects/${project}` : "/1.0",
    entitlement,
  };
}

/** The project of a permission; empty for the server. */
export function projectOf({ entity_type, url }: Schema<"Permission">): string {
  return entity_type === "project" ? decodeURIComponent(url.replace(/.*\//, "")) : "";
}

const permissionArgs = (project: string, role: string) => [...(project ? ["project", project] : ["server"]), role];

function roleFields({ scope, role }: { scope: string; role: string }, required: boolean) {
  const help =
    scope && role === "operator" ? "Unless the project is restricted, its guests can reach the members' networks." : "";
  return [
    { name: "scope", label: "Applies to", options: PROJECTS, placeholder: "The whole server" },
    {
      name: "role",
      label: "Role",
      options: scope ? PROJECT_ROLES : SERVER_ROLES,
      required,
      help,
      placeholder: required ? "Choose…" : "None",
    },
  ] as const;
}

/** Describes an invitation link for the dialog that shows it once. */
export function invitationSecret(link: Schema<"Link">, user: string) {
  return {
    label: "invitation link",
    value: link.url,
    note: `Send it to ${user}, who chooses a password with it. It works once, within 24 hours.`,
  };
}

const onServer = actionsOn<object>();

export const createGroup = onServer({
  label: "Create group",
  icon: Plus,
  need: "tenancy",
  extension,
  initial: () => ({ name: "", description: "", scope: "", role: "" }),
  fields: (_, input) => [
    { name: "name", label: "Name", required: true },
    { name: "description", label: "Description" },
    ...roleFields(input, input.scope !== ""),
  ],
  request: (_, { name, description, scope, role }) =>
    request("post", "/1.0/auth/groups", {}, { name, description, permissions: role ? [permission(scope, role)] : [] }),
  command: (_, { name, description, scope, role }) => [
    "auth",
    "group",
    "create",
    name,
    flag("description", description),
    flag("role", role),
    flag("project", scope),
  ],
  done: (_, { name }) => `Created group ${name}`,
  example: { target: {}, input: { name: "auditors", scope: "default", role: "viewer" } },
});

type Group = Pick<Schema<"AuthGroup">, "name" | "description" | "permissions">;
const onGroup = actionsOn<Group>();
const exampleViewerRole = permission("default", "viewer");
const exampleGroup = { name: "auditors", description: "", permissions: [exampleViewerRole] };

export const grantRole = onGroup({
  label: "Grant role",
  icon: Plus,
  need: "tenancy",
  title: ({ name }) => `Grant a role to ${name}`,
  initial: () => ({ scope: "", role: "" }),
  fields: (_, input) => [...roleFields(input, true)],
  request: ({ name }, { scope, role }) =>
    request("patch", "/1.0/auth/groups/{name}", { name }, { description: "", permissions: [permission(scope, role)] }),
  command: ({ name }, { scope, role }) => ["auth", "group", "permission", "add", name, ...permissionArgs(scope, role)],
  done: ({ name }, { role }) => `Granted ${role} to ${name}`,
  example: { target: exampleGroup, input: { role: "viewer" } },
});

export const revokeRole = actionsOn<Group & { revoked: Schema<"Permission">; etag?: string | undefined }>()({
  label: "Revoke role",
  icon: Minus,
  need: "tenancy",
  danger: true,
  title: ({ name, revoked }) => `Revoke ${revoked.entitlement} from ${name}`,
  confirm: () => ({ text: "The members lose it at once. Terminals that depend on it are closed." }),
  request: ({ name, description, permissions, revoked, etag }) => {
    const remainingPermissions = permissions.filter(
      ({ url, entitlement }) => url !== revoked.url || entitlement !== revoked.entitlement,
    );
    return request(
      "put",
      "/1.0/auth/groups/{name}",
      { name },
      { description, permissions: remainingPermissions },
      ifMatch(etag),
    );
  },
  command: ({ name, revoked }) => [
    "auth",
    "group",
    "permission",
    "remove",
    name,
    ...permissionArgs(projectOf(revoked), revoked.entitlement),
  ],
  done: ({ name, revoked }) => `Revoked ${revoked.entitlement} from ${name}`,
  example: { target: { ...exampleGroup, revoked: exampleViewerRole } },
});

export const renameGroup = onGroup({
  label: "Rename",
  icon: Pencil,
  need: "tenancy",
  initial: ({ name }: Group) => ({ name }),
  fields: () => [{ name: "name", label: "New name", required: true }],
  request: ({ name }, input) => request("post", "/1.0/auth/groups/{name}", { name }, input),
  command: ({ name }, input) => ["auth", "group", "rename", name, input.name],
  done: (_, { name }) => `Renamed the group to ${name}`,
  next: (_, { name }) => href(["access", "groups", name]),
  example: { target: exampleGroup, input: { name: "readers" } },
});

export const deleteGroup = onGroup({
  label: "Delete",
  icon: Trash2,
  need: "tenancy",
  danger: true,
  title: ({ name }) => `Delete group ${name}`,
  confirm: () => ({
    text: "Its members are kept.",
    lost: ["The roles that its members have through this group"],
    typed: true,
  }),
  request: ({ name }) => request("delete", "/1.0/auth/groups/{name}", { name }),
  command: ({ name }) => ["auth", "group", "delete", name],
  done: ({ name }) => `Deleted group ${name}`,
  next: () => "/access?tab=groups",
  example: { target: exampleGroup },
});

export const inviteUser = onServer({
  label: "Invite user",
  icon: UserPlus,
  need: "tenancy",
  extension: "auth_local_users",
  initial: () => ({ name: "", groups: [] }),
  fields: () => [
    { name: "name", label: "User name", required: true },
    { name: "groups", label: "Groups", options: GROUPS, help: "Without a group, the user has no rights." },
  ],
  request: (_, input) => request("post", "/1.0/auth/identities/local", {}, input),
  command: (_, { name, groups }) => ["auth", "user", "create", name, ...groupFlags(groups)],
  done: (_, { name }) => `Created user ${name}`,
  reveal: (link, _, { name }) => invitationSecret(link, name),
  example: { target: {}, input: { name: "alice", groups: ["auditors"] } },
});

export const addClient = onServer({
  label: "Add client",
  icon: FileKey,
  need: "tenancy",
  extension: "access_management_tls",
  title: () => "Add a client with a certificate",
  initial: () => ({ name: "", groups: [] }),
  fields: () => [
    { name: "name", label: "Name", required: true },
    { name: "groups", label: "Groups", options: GROUPS, help: "Without a group, the client has no rights." },
  ],
  request: (_, input) => request("post", "/1.0/auth/identities/tls", {}, { ...input, token: true }),
  command: (_, { name, groups }) => ["auth", "identity", "create", `tls/${name}`, ...groupFlags(groups)],
  done: (_, { name }) => `Created a token for ${name}`,
  reveal: (token) => ({
    label: "token",
    value: btoa(String.fromCharCode(...new TextEncoder().encode(JSON.stringify(token)))),
    note: "It works once. On the client, run: basalt remote add NAME TOKEN",
  }),
  example: { target: {}, input: { name: "laptop", groups: ["auditors"] } },
});

type Identity = Pick<Schema<"Identity">, "authentication_method" | "id" | "name" | "groups" | "disabled">;
const onIdentity = actionsOn<Identity>();
const exampleIdentity = {
  authentication_method: "local",
  id: "alice",
  name: "alice",
  groups: ["auditors"],
  disabled: false,
};
const identityArg = ({ authentication_method, id }: Identity) => `${authentication_method}/${id}`;

/** Returns the URL of an identity. `method` is its authentication method: `tls`, `oidc`, `local` or `bearer`. */
export function identityUrl(method: string, id: string): string {
  return `/1.0/auth/identities/${encodeURIComponent(method)}/${encodeURIComponent(id)}`;
}

function identityRequest(
  method: "patch" | "put" | "delete",
  identity: Identity,
  body?: Schema<"IdentityPut">,
): ApiRequest {
  return { method, url: identityUrl(identity.authentication_method, identity.id), ...(body && { body }) };
}

export const joinGroup = onIdentity({
  label: "Add to group",
  icon: Plus,
  need: "tenancy",
  title: ({ name }) => `Add ${name} to a group`,
  initial: () => ({ group: "" }),
  fields: ({ groups }) => [
    {
      name: "group",
      label: "Group",
      required: true,
      options: optionsFrom(list("/1.0/auth/groups", {}), ({ name }) => !groups.includes(name) && name),
    },
  ],
  request: (identity, { group }) => identityRequest("patch", identity, { groups: [group] }),
  command: (identity, { group }) => ["auth", "identity", "group", "add", identityArg(identity), group],
  done: ({ name }, { group }) => `Added ${name} to ${group}`,
  example: { target: exampleIdentity, input: { group: "staff" } },
});

export const leaveGroup = actionsOn<Identity & { group: string; etag?: string | undefined }>()({
  label: "Remove from group",
  icon: Minus,
  need: "tenancy",
  danger: true,
  title: ({ name, group }) => `Remove ${name} from ${group}`,
  confirm: () => ({ text: "The identity loses the roles of this group at once." }),
  request: (membership) => ({
    ...identityRequest("put", membership, { groups: membership.groups.filter((group) => group !== membership.group) }),
    headers: ifMatch(membership.etag),
  }),
  command: (membership) => ["auth", "identity", "group", "remove", identityArg(membership), membership.group],
  done: ({ name, group }) => `Removed ${name} from ${group}`,
  example: { target: { ...exampleIdentity, group: "auditors" } },
});

export const resetUser = onIdentity({
  label: "Reset password",
  icon: RotateCcw,
  need: "tenancy",
  title: ({ name }) => `Reset the password of ${name}`,
  applies: ({ authentication_method }) => authentication_method === "local",
  initial: () => ({ totp: false }),
  confirm: () => ({
    text: "The user's password, logins and API tokens stop working. You get a link for choosing a new password.",
  }),
  fields: () => [{ name: "totp", label: "Also remove the second factor" }],
  request: ({ id }, input) => request("post", "/1.0/auth/identities/local/{name}/reset", { name: id }, input),
  command: ({ id }, { totp }) => ["auth", "user", "reset", id, flag("totp", totp)],
  done: ({ name }) => `Reset the password of ${name}`,
  reveal: (link, { name }) => invitationSecret(link, name),
  example: { target: exampleIdentity, input: { totp: true } },
});

export const disableIdentity = onIdentity({
  label: "Disable",
  icon: Ban,
  need: "tenancy",
  danger: true,
  applies: ({ disabled }) => !disabled,
  confirm: () => ({ text: "Its logins end. It and the tokens that it made are refused until you enable it again." }),
  request: (identity) => identityRequest("patch", identity, { disabled: true }),
  command: (identity) => ["auth", "identity", "disable", identityArg(identity)],
  done: ({ name }) => `Disabled ${name}`,
  example: { target: exampleIdentity },
});

export const enableIdentity = onIdentity({
  label: "Enable",
  icon: CircleCheck,
  need: "tenancy",
  applies: ({ disabled }) => disabled,
  request: (identity) => identityRequest("patch", identity, { disabled: false }),
  command: (identity) => ["auth", "identity", "enable", identityArg(identity)],
  done: ({ name }) => `Enabled ${name}`,
  example: { target: { ...exampleIdentity, disabled: true } },
});

export const deleteIdentity = onIdentity({
  label: "Delete",
  icon: Trash2,
  need: "tenancy",
  danger: true,
  applies: ({ authentication_method }) => authentication_method !== "bearer",
  confirm: () => ({
    text: "To keep the identity but refuse it, disable it instead.",
    lost: ["Its credentials, groups and logins", "The API tokens that it made"],
    typed: true,
  }),
  request: (identity) => identityRequest("delete", identity),
  command: (identity) => ["auth", "identity", "delete", identityArg(identity)],
  done: ({ name }) => `Deleted ${name}`,
  next: () => "/access",
  example: { target: exampleIdentity },
});

const subnetsOf = (text: string) => text.split(/[\s,]+/).filter(Boolean);

export const createToken = onServer({
  label: "Create token",
  icon: KeyRound,
  need: "nothing",
  extension: "auth_api_tokens",
  initial: () => ({ name: "", groups: [], expiry: "", subnets: "" }),
  fields: () => [
    { name: "name", label: "Name", required: true, half: true },
    {
      name: "expiry",
      label: "Lifetime",
      placeholder: "90d",
      half: true,
      options: ["1d", "30d", "90d", "never"],
      free: true,
    },
    {
      name: "groups",
      label: "Groups",
      options: GROUPS,
      help: "By default, your own. A token never has more rights than you. With single sign-on, it works only while you are logged in.",
    },
    {
      name: "subnets",
      label: "Source subnets",
      placeholder: "Any",
      help: "Such as 192.0.2.0/24, separated by commas.",
    },
  ],
  request: (_, input) =>
    request("post", "/1.0/auth/identities/bearer", {}, { ...input, subnets: subnetsOf(input.subnets) }),
  command: (_, { name, groups, expiry, subnets }) => [
    "auth",
    "token",
    "create",
    name,
    ...groupFlags(groups),
    flag("expiry", expiry),
    ...subnetsOf(subnets).map((subnet) => flag("subnet", subnet)),
  ],
  done: (_, { name }) => `Created token ${name}`,
  reveal: ({ token }) => ({
    label: "token",
    value: token,
    note: "Send it as “Authorization: Bearer TOKEN”, or set BASALT_TOKEN. For a project other than the default one, add ?project=NAME to each URL.",
  }),
  example: { target: {}, input: { name: "billing", groups: ["auditors"], expiry: "30d", subnets: "192.0.2.0/24" } },
});

export const deleteToken = onIdentity({
  label: "Delete",
  icon: Trash2,
  need: "nothing",
  danger: true,
  title: ({ name }) => `Delete token ${name}`,
  applies: ({ authentication_method }) => authentication_method === "bearer",
  confirm: () => ({ text: "Programs that use it are refused at once.", typed: true }),
  request: (token) => identityRequest("delete", token),
  command: ({ id }) => ["auth", "token", "delete", id],
  done: ({ name }) => `Deleted token ${name}`,
  example: { target: { ...exampleIdentity, authentication_method: "bearer", id: "billing", name: "billing" } },
});

export const endLogin = actionsOn<Pick<Schema<"Login">, "id" | "name" | "current">>()({
  label: "End login",
  icon: LogOut,
  need: "nothing",
  danger: true,
  title: ({ name }) => `End a login of ${name}`,
  blocked: ({ current }) => current && "This is your present login: use “Log out”",
  confirm: () => ({ text: "That browser must log in again, and its terminals are closed." }),
  request: ({ id }) => request("delete", "/1.0/auth/logins/{id}", { id }),
  command: ({ id }) => ["auth", "login", "end", id],
  done: ({ name }) => `Ended a login of ${name}`,
  example: { target: { id: "6916c8a6-9b7d-4abd-90b3-aedfec7ec7da", name: "alice", current: false } },
});

/** A provider group is a group at the OpenID Connect identity provider, whose users get the groups it is mapped to. */
export const mapProviderGroup = onServer({
  label: "Map provider group",
  icon: Plus,
  need: "cluster",
  extension,
  initial: () => ({ name: "", groups: [] }),
  fields: () => [
    {
      name: "name",
      label: "Name at the provider",
      required: true,
      help: "As it appears in the claim that oidc.groups.claim names.",
    },
    { name: "groups", label: "Its members belong to", options: GROUPS },
  ],
  request: (_, input) => request("post", "/1.0/auth/identity-provider-groups", {}, input),
  command: (_, { name, groups }) => ["auth", "identity-provider-group", "create", name, ...groupFlags(groups)],
  done: (_, { name }) => `Mapped ${name}`,
  example: { target: {}, input: { name: "staff", groups: ["auditors"] } },
});

const onProviderGroup = actionsOn<{ name: string }>();

export const extendProviderGroup = onProviderGroup({
  label: "Add group",
  icon: Plus,
  need: "cluster",
  title: ({ name }) => `Map ${name} to another group`,
  initial: () => ({ group: "" }),
  fields: () => [{ name: "group", label: "Group", required: true, options: GROUPS }],
  request: ({ name }, { group }) =>
    request("patch", "/1.0/auth/identity-provider-groups/{name}", { name }, { groups: [group] }),
  command: ({ name }, { group }) => ["auth", "identity-provider-group", "group", "add", name, group],
  done: ({ name }, { group }) => `Mapped ${name} to ${group}`,
  example: { target: { name: "staff" }, input: { group: "readers" } },
});

export const deleteProviderGroup = onProviderGroup({
  label: "Delete",
  icon: Trash2,
  need: "cluster",
  danger: true,
  title: ({ name }) => `Delete the mapping of ${name}`,
  confirm: () => ({ text: "Its members lose the roles that they have through it. Nothing changes at the provider." }),
  request: ({ name }) => request("delete", "/1.0/auth/identity-provider-groups/{name}", { name }),
  command: ({ name }) => ["auth", "identity-provider-group", "delete", name],
  done: ({ name }) => `Deleted the mapping of ${name}`,
  example: { target: { name: "staff" } },
});
