// Creating, renaming and deleting work alike for most kinds of object.
import { Pencil, Plus, Trash2 } from "lucide-react";
import { urlOf } from "../../api/request.ts";
import { type Action, actionsOn, type Field, filled, flag, type Need, pairs } from "../define.ts";

type Keys = Record<string, string>;

/** Where objects are: in a project, and some in a parent, as forwards are in a network. */
export interface Place {
  project?: string | undefined;
  parent?: string | undefined;
}

export interface Named extends Place {
  name: string;
}

export interface KindSpec {
  /** In the singular: "load balancer". */
  label: string;
  plural: string;
  /** The words of the command. */
  noun: string[];
  /** The path of the collection, with `{parent}` if it has one. */
  path: string;
  need: Need;
  /** The kind in `/1.0/metadata/configuration`. */
  entity?: string;
  /** The field that names an object, if it is not `name`. */
  key?: Field;
  renames?: boolean;
  page(object: Named): string;
  /** The page that lists the objects. */
  list(place: Place): string;
  example: Named;
}

const none: Keys = {};

export function kindOf(spec: KindSpec) {
  const { label, noun, need, entity, key = { name: "name", label: "Name" }, example } = spec;
  const collection = ({ project, parent }: Place, query = {}) =>
    urlOf(spec.path, { project, ...(parent && { parent }), ...query });
  const url = ({ name, project, parent }: Named) =>
    urlOf(`${spec.path}/{name}`, { name, project, ...(parent && { parent }) });
  const words = ({ name, parent }: Named) => (parent ? [parent, name] : [name]);
  const create = actionsOn<Place>()({
    label: `Create ${label}`,
    icon: Plus,
    need,
    initial: () => ({ name: "", description: "", config: none }),
    fields: () => [
      { ...key, name: "name", key: key.name, required: true },
      { name: "description", label: "Description" },
      entity !== undefined && { name: "config", label: "Keys", entity },
    ],
    request: (place, { name, description, config }) => ({
      method: "post",
      url: collection(place),
      body: { [key.name]: name, description, config: filled(config) },
    }),
    command: (place, { name, description, config }) => [
      ...noun,
      "create",
      ...words({ ...place, name }),
      ...pairs(filled(config)),
      flag("description", description),
    ],
    done: (_, { name }) => `Created the ${label} ${name}`,
    next: (place, { name }) => spec.page({ ...place, name }),
    example: { target: { project: example.project, parent: example.parent }, input: { name: example.name } },
  });
  const rename = actionsOn<Named>()({
    label: "Rename",
    icon: Pencil,
    need,
    initial: ({ name }: Named) => ({ name }),
    fields: () => [{ name: "name", label: "New name", required: true }],
    request: (object, body) => ({ method: "post", url: url(object), body }),
    command: (object, { name }) => [...noun, "rename", ...words(object), name],
    done: (_, { name }) => `Renamed the ${label} to ${name}`,
    next: (object, { name }) => spec.page({ ...object, name }),
    example: { target: example, input: { name: "renamed" } },
  });
  const remove = actionsOn<Named>()({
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

/** A kind may have its own action for creation. */
export type Kind = Omit<ReturnType<typeof kindOf>, "create"> & { create: Action<Place> };
