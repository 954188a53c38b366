import { type Schema, useGet } from "../../api";

export type Config = Record<string, string>;

/** Values that apply unless the object sets its own, each with where it comes from: "profile default". */
export type Inherited = Record<string, { value: string; from: string }>;

export interface Key extends Partial<Schema<"ConfigurationKey">> {
  name: string;
}

/** The documented keys of a kind of object. A name that ends in `*` is a family. */
export function useKeys(entity: string | undefined) {
  const { data, error } = useGet("/1.0/metadata/configuration", {}, { every: 3_600_000 });
  const groups = Object.values(data?.configs[entity ?? ""] ?? {});
  const keys: Key[] = groups
    .flatMap((group) => group.keys.flatMap(Object.entries))
    .map(([name, key]) => ({ ...key, name }));
  /** The description of a key, or that of its family. */
  const describe = (name: string): Key => {
    const family = keys.filter((key) => key.name.endsWith("*") && name.startsWith(key.name.slice(0, -1)));
    return { ...(keys.find((key) => key.name === name) ?? family.at(-1)), name };
  };
  return { keys, describe, loading: !data && !error };
}

export function without(config: Config, name: string): Config {
  return Object.fromEntries(Object.entries(config).filter(([key]) => key !== name));
}
