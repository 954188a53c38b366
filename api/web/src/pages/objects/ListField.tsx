// A form control for an object's field that is a list of records, such as the rules of an ACL.
import { Plus, X } from "lucide-react";
import { Button, Select, TextField } from "../../ui";
import "./list-field.css";

type Entry = Record<string, unknown>;

/** One field of a list entry. */
export interface EntryField {
  name: string;
  label: string;
  /** The allowed values. The first one is the default. */
  options?: string[];
  placeholder?: string;
  /** Shows the field only in entries that already have it. It can be added in the YAML view. */
  rare?: boolean;
  /** Parses the text as a number, or as a comma-separated list. */
  as?: "number" | "list";
}

export interface ListSpec {
  /** The name of the object's field that holds the list. */
  name: string;
  label: string;
  /** The noun for one entry, such as "ingress rule". */
  entry: string;
  help?: string;
  /** The fields of each entry. */
  parts: EntryField[];
}

function parseValue(text: string, { as }: EntryField): unknown {
  if (as === "number") return Number(text.replace(/\D/g, ""));
  return as === "list" ? text.split(",").map((item) => item.trim()) : text;
}

interface ListFieldProps {
  spec: ListSpec;
  value: unknown;
  onChange: (entries: Entry[]) => void;
  disabled: boolean;
}

/** Edits the list. Fields of an entry that the spec does not name are preserved. */
export function ListField({
  spec: { label, entry: entryNoun, help, parts: entryFields },
  value,
  onChange,
  disabled,
}: ListFieldProps) {
  const entries: Entry[] = Array.isArray(value) ? value : [];
  const renderControl = (item: Entry, index: number, field: EntryField) => {
    const commonProps = {
      label: field.label,
      disabled,
      value: String(item[field.name] || ""),
      onChange: (text: string) =>
        onChange(
          entries.map((otherItem, position) =>
            position === index ? { ...item, [field.name]: parseValue(text, field) } : otherItem,
          ),
        ),
    };
    const options = field.options?.map((value) => ({ value, label: value || "any" }));
    return options ? (
      <Select key={field.name} {...commonProps} options={options} />
    ) : (
      <TextField key={field.name} {...commonProps} placeholder={field.placeholder} />
    );
  };
  const newEntry = Object.fromEntries(
    entryFields.flatMap(({ name, options }) => (options?.[0] ? [[name, options[0]]] : [])),
  );
  return (
    <fieldset className="field list-field">
      <legend>{label}</legend>
      {help && <p className="field-help">{help}</p>}
      {entries.map((item, index) => (
        <div key={index} className="list-entry">
          <div>
            {entryFields
              .filter(({ name, rare }) => !rare || name in item)
              .map((field) => renderControl(item, index, field))}
          </div>
          {!disabled && (
            <Button
              icon={X}
              variant="quiet"
              label={`Remove ${entryNoun} ${index + 1}`}
              onPress={() => onChange(entries.filter((otherItem) => otherItem !== item))}
            />
          )}
        </div>
      ))}
      {!disabled && (
        <div>
          <Button icon={Plus} onPress={() => onChange([...entries, newEntry])}>{`Add ${entryNoun}`}</Button>
        </div>
      )}
    </fieldset>
  );
}
