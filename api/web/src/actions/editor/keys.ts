// The configuration keys that the server documents, for the editor of an object's configuration.
import { type Schema, useGet } from "../../api";

const REFETCH_INTERVAL_MS = 3_600_000;

export type Config = Record<string, string>;

/** Values that apply unless the object sets its own, each with a text for its origin, such as "profile default". */
export type Inherited = Record<string, { value: string; from: string }>;

export interface Key extends Partial<Schema<"ConfigurationKey">> {
  name: string;
}

/**
 * Returns the documented keys of `entity`, a kind of object. A name that ends in `*`, such as `user.*`, stands for a
 * family: all keys that begin with that prefix.
 */
export function useKeys(entity: string | undefined) {
  const { data, error } = useGet("/1.0/metadata/configuration", {}, { every: REFETCH_INTERVAL_MS });
  const groups = Object.values(data?.configs[entity ?? ""] ?? {});
  const keys: Key[] = groups
    .flatMap((group) => group.keys.flatMap(Object.entries))
    .map(([name, key]) => ({ ...key, name }));
  /** Returns the documentation of a key. If the key has none of its own, returns the documentation of its family. */
  const describe = (name: string): Key => {
    const matchingFamilies = keys.filter((key) => key.name.endsWith("*") && name.startsWith(key.name.slice(0, -1)));
    return { ...(keys.find((key) => key.name === name) ?? matchingFamilies.at(-1)), name };
  };
  return { keys, describe, loading: !data && !error };
}

/** Returns a copy of `config` without the key `name`. */
export function without(config: Config, name: string): Config {
  return Object.fromEntries(Object.entries(config).filter(([key]) => key !== name));
}
