// Generates the create, rename and delete actions for a kind of API object, such as profiles or network ACLs.
//
// In an action, `initial` and `fields` describe the form, `command` returns the arguments of the equivalent `basalt`
// command, `done` the notification after success, and `next` the page to open afterwards. In a confirmation, `lost`
// lists the data that is destroyed, and `typed` requires the user to type the object's name.
import { Pencil, Plus, Trash2 } from "lucide-react";
import { urlOf } from "../../api/request.ts";
import { type Action, actionsOn, type Field, flag, keyValueArgs, type Need, withoutEmptyValues } from "../define.ts";

type Keys = Record<string, string>;

/** The scope of an object: its project and, for nested objects, the name of its parent, such as a forward's network. */
export interface ObjectScope {
  project?: string | undefined;
  parent?: string | undefined;
}

/** Identifies one object. */
export interface ObjectRef extends ObjectScope {
  name: string;
}

/** Describes a kind of object. */
export interface KindSpec {
  /** The name of the kind in the singular, such as "load balancer". */
  label: string;
  plural: string;
  /** The subcommand of `basalt` for this kind, such as `["network", "acl"]`. */
  noun: string[];
  /** The API path of the collection. For nested objects, it contains `{parent}`. */
  path: string;
  /** The permission that is required to change such an object. */
  need: Need;
  /** The name under which `/1.0/metadata/configuration` lists the kind's configuration keys. */
  entity?: string;
  /** The form field for the API property that names an object, if that property is not `name`. */
  key?: Field;
  /** Whether the objects can be renamed. */
  renames?: boolean;
  /** Returns the console path of an object's page. */
  page(object: ObjectRef): string;
  /** Returns the console path of the page that lists the objects. */
  list(scope: ObjectScope): string;
  /** An object for the tests that compare each action with its command. */
  example: ObjectRef;
}

const NO_KEYS: Keys = {};

export function defineKind(spec: KindSpec) {
  const { label, noun, need, entity, key = { name: "name", label: "Name" }, example } = spec;
  const collection = ({ project, parent }: ObjectScope, query = {}) =>
    urlOf(spec.path, { project, ...(parent && { parent }), ...query });
  const url = ({ name, project, parent }: ObjectRef) =>
    urlOf(`${spec.path}/{name}`, { name, project, ...(parent && { parent }) });
  // The command-line arguments that identify an object.
  const words = ({ name, parent }: ObjectRef) => (parent ? [parent, name] : [name]);
  const create = actionsOn<ObjectScope>()({
    label: `Create ${label}`,
    icon: Plus,
    need,
    initial: () => ({ name: "", description: "", config: NO_KEYS }),
    fields: () => [
      // The form always calls this field "name". Its `key` is the name that the server uses for it in errors.
      { ...key, name: "name", key: key.name, required: true },
      { name: "description", label: "Description" },
      entity !== undefined && { name: "config", label: "Keys", entity },
    ],
    request: (scope, { name, description, config }) => ({
      method: "post",
      url: collection(scope),
      body: { [key.name]: name, description, config: withoutEmptyValues(config) },
    }),
    command: (scope, { name, description, config }) => [
      ...noun,
      "create",
      ...words({ ...scope, name }),
      ...keyValueArgs(withoutEmptyValues(config)),
      flag("description", description),
    ],
    done: (_, { name }) => `Created the ${label} ${name}`,
    next: (scope, { name }) => spec.page({ ...scope, name }),
    example: { target: { project: example.project, parent: example.parent }, input: { name: example.name } },
  });
  const rename = actionsOn<ObjectRef>()({
    label: "Rename",
    icon: Pencil,
    need,
    initial: ({ name }: ObjectRef) => ({ name }),
    fields: () => [{ name: "name", label: "New name", required: true }],
    request: (object, body) => ({ method: "post", url: url(object), body }),
    command: (object, { name }) => [...noun, "rename", ...words(object), name],
    done: (_, { name }) => `Renamed the ${label} to ${name}`,
    next: (object, { name }) => spec.page({ ...object, name }),
    example: { target: example, input: { name: "renamed" } },
  });
  const remove = actionsOn<ObjectRef>()({
    label: "Delete",
    icon: Trash2,
    need,
    danger: true,
    title: ({ name }) => `Delete the ${label} ${name}`,
    confirm: () => ({
      text: "An object that is in use cannot be deleted.",
      lost: [`The ${label} and its configuration`],
      typed: true,
    }),
    request: (object) => ({ method: "delete", url: url(object) }),
    command: (object) => [...noun, "delete", ...words(object)],
    done: ({ name }) => `Deleted the ${label} ${name}`,
    next: (object) => spec.list(object),
    example: { target: example },
  });
  return { ...spec, collection, url, words, create, actions: spec.renames ? [rename, remove] : [remove] };
}

/** A kind of object with its actions. `create` may be replaced with a more specific action. */
export type Kind = Omit<ReturnType<typeof defineKind>, "create"> & { create: Action<ObjectScope> };
