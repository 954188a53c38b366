// The form that edits an object's configuration keys.
import { useState } from "react";
import { compareText, messageOf, SearchField, Skeleton, Text } from "../../ui";
import { fieldNamedInError } from "../errors";
import { AddKey, KeyRow } from "./KeyList";
import { type Config, type Inherited, useKeys } from "./keys";

export interface KeysFormProps {
  /** The name under which `/1.0/metadata/configuration` lists the valid keys. */
  entity: string | undefined;
  /** The configuration as edited so far. A key that the user has cleared has an empty value. */
  value: Config;
  onChange: (config: Config) => void;
  /** The configuration on the server. Keys that differ from it are marked as changed. */
  stored?: Config | undefined;
  /** The values that apply unless the object sets its own, such as those from profiles. */
  inherited?: Inherited | undefined;
  /** For an instance, its type. Keys that apply only to the other type are hidden. */
  instanceType?: string | undefined;
  /** An error to show. It appears beside the key that its message names, and is not shown if it names no key. */
  error?: unknown;
  disabled?: boolean;
}

// Titles of the groups that are not named after a key prefix.
const IN_USE = "In use";
const ALL = "All keys";
const OTHER = "other";
/** Up to this many keys are shown as one list. */
const MAX_UNGROUPED_KEYS = 10;
/** Keys that the server maintains. Unless the user has changed them, they appear only in the group of their prefix. */
const SERVER_MANAGED_KEYS = /^(volatile|image)\./;

/** All keys of a kind of object, by group, with their help, defaults and inherited values. */
export function KeysForm({
  entity,
  value,
  onChange,
  stored,
  inherited = {},
  instanceType,
  error,
  disabled,
}: KeysFormProps) {
  const { keys, describe, loading } = useKeys(entity);
  const [chosenGroup, setChosenGroup] = useState<string>();
  const [search, setSearch] = useState("");
  const usedNames = Object.keys({ ...inherited, ...stored, ...value });
  const [startsEmpty] = useState(usedNames.every((name) => SERVER_MANAGED_KEYS.test(name)));
  if (loading) return <Skeleton />;
  // A key's `condition` is the only instance type that it applies to, written with a space: "virtual machine".
  const applicableKeys = keys.filter(
    ({ condition }) => !instanceType || !condition || condition === instanceType.replace("-", " "),
  );
  // A name that ends in `*`, such as `user.*`, is a pattern and not a key.
  const names = [
    ...new Set([...applicableKeys.map((key) => key.name).filter((name) => !name.endsWith("*")), ...usedNames]),
  ].sort(compareText);
  const prefixOf = (name: string) => name.replace(/\..*/, "");
  const sharedPrefixes = new Set(
    names.map(prefixOf).filter((prefix, index, prefixes) => prefix === prefixes[index + 1]),
  );
  const groupOf = (name: string) => (sharedPrefixes.has(prefixOf(name)) ? prefixOf(name) : OTHER);
  const titles = [...new Set(names.map(groupOf))].sort((a, b) => Number(a === OTHER) - Number(b === OTHER));
  const groups = titles.map((title) => [title, names.filter((name) => groupOf(name) === title)] as const);
  const isUserKey = (name: string) => !SERVER_MANAGED_KEYS.test(name) || (value[name] ?? "") !== (stored?.[name] ?? "");
  const namesByGroup = new Map([
    [IN_USE, names.filter((name) => usedNames.includes(name) && isUserKey(name))],
    [ALL, names.filter(isUserKey)],
    ...groups,
  ]);
  const group = names.length <= MAX_UNGROUPED_KEYS ? ALL : (chosenGroup ?? (startsEmpty ? ALL : IN_USE));
  const matchesSearch = (name: string) =>
    `${name} ${describe(name).shortdesc ?? ""}`.toLowerCase().includes(search.trim().toLowerCase());
  const listedNames = search ? names.filter(matchesSearch) : (namesByGroup.get(group) ?? []);
  const failedKey = fieldNamedInError(error, Object.keys(value));
  const shownNames = failedKey && !listedNames.includes(failedKey) ? [failedKey, ...listedNames] : listedNames;
  const chooseGroup = (title: string) => {
    setChosenGroup(title);
    setSearch("");
  };
  return (
    <div className="keys">
      {names.length > MAX_UNGROUPED_KEYS && (
        <div className="key-groups">
          <SearchField label="Find a key" value={search} onChange={setSearch} />
          <div>
            {[...namesByGroup].map(([title, groupNames]) => (
              <button
                key={title}
                type="button"
                aria-pressed={!search && title === group}
                onClick={() => chooseGroup(title)}
              >
                <Text>{title}</Text>
                <span className="muted small">
                  {(title !== ALL && groupNames.filter((name) => usedNames.includes(name)).length) || ""}
                </span>
              </button>
            ))}
          </div>
        </div>
      )}
      <div className="key-rows grow">
        {shownNames.length === 0 && <p className="muted">{search ? "No key matches." : "No key is set."}</p>}
        {shownNames.map((name) => (
          <KeyRow
            key={name}
            entry={describe(name)}
            config={value}
            onChange={onChange}
            inherited={inherited[name]}
            disabled={disabled}
            changed={Boolean(stored) && (stored?.[name] ?? "") !== (value[name] ?? "")}
            error={name === failedKey ? messageOf(error) : undefined}
          />
        ))}
        {!disabled && (
          <AddKey
            keys={applicableKeys}
            onAdd={(name) => {
              onChange({ ...value, [name]: value[name] ?? "" });
              chooseGroup(IN_USE);
            }}
          />
        )}
      </div>
    </div>
  );
}
