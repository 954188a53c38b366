// Renders the input fields that an action declares.
import { lazy, Suspense } from "react";
import { useAccess, useRequest } from "../api";
import {
  Checkbox,
  CheckboxGroup,
  ErrorNotice,
  FileField,
  messageOf,
  type Option,
  Select,
  Skeleton,
  TextField,
  withoutFalsy,
} from "../ui";
import type { Field, Input, OptionSource, Value } from "./define";
import { fieldNamedInError } from "./errors";

const KeyList = lazy(async () => ({ default: (await import("./editor/KeyList")).KeyList }));

interface FieldsProps<I> {
  fields: readonly (Field | false)[];
  input: I;
  onChange: (input: I) => void;
  /** Shown at the field that the error message names, or else below all fields. */
  error?: unknown;
  /** Whether the first field takes the focus; default true. */
  focus?: boolean;
}

/** The controls for the fields of an action. */
export function Fields<I extends Input>({ input, onChange, error, focus = true, ...props }: FieldsProps<I>) {
  const { can } = useAccess();
  const fields = withoutFalsy(props.fields).filter(({ need }) => !need || can(need));
  // The names by which a server error can refer to a field: its `key` or name, and for a map also the keys in the map.
  const errorKeysOf = ({ name, key }: Field) => [key ?? name, ...(isMap(input[name]) ? Object.keys(input[name]) : [])];
  const failedKey = fieldNamedInError(error, fields.flatMap(errorKeysOf));
  return (
    <>
      <div className="fields">
        {fields.map((field, index) => {
          const controlProps = {
            field,
            autoFocus: focus && index === 0,
            value: input[field.name] ?? null,
            error: failedKey && errorKeysOf(field).includes(failedKey) ? messageOf(error) : undefined,
            onChange: (value: Value) => onChange({ ...input, [field.name]: value }),
          };
          // `optionsNeed` is the permission for reading the options. Without it, the field is a plain text field.
          const options = field.optionsNeed && !can(field.optionsNeed) ? undefined : field.options;
          return (
            <div key={field.name} className={field.half ? "half" : undefined}>
              {options && "request" in options ? (
                <ControlWithApiOptions {...controlProps} source={options} />
              ) : (
                <Control {...controlProps} options={options} />
              )}
            </div>
          );
        })}
      </div>
      {!failedKey && <ErrorNotice error={error} />}
    </>
  );
}

function isMap(value: Value | undefined): value is Record<string, string> {
  return typeof value === "object" && value !== null && !Array.isArray(value) && !(value instanceof File);
}

interface ControlProps {
  field: Field;
  autoFocus: boolean;
  value: Value;
  error: string | undefined;
  onChange: (value: Value) => void;
}

function ControlWithApiOptions({ source, ...props }: ControlProps & { source: OptionSource }) {
  const { data, error } = useRequest(source.request);
  return <Control {...props} options={data ? source.options(data) : []} error={props.error ?? error?.message} />;
}

/**
 * Renders the control that fits the type of the value. `field.entity` selects the list of valid keys for a map,
 * `field.free` allows any text besides the options, and `field.mono` selects a monospaced font.
 */
function Control({
  field,
  autoFocus,
  value,
  options,
  ...rest
}: ControlProps & { options: readonly Option[] | undefined }) {
  const { label, help, required, placeholder, type, rows, mono } = field;
  const commonProps = { ...rest, label, help, required, autoFocus };
  if (typeof value === "boolean") return <Checkbox {...commonProps} value={value} />;
  if (Array.isArray(value)) return <CheckboxGroup {...commonProps} value={value} options={options ?? []} />;
  if (isMap(value))
    return (
      <Suspense fallback={<Skeleton />}>
        <KeyList {...rest} label={label} entity={field.entity} value={value} />
      </Suspense>
    );
  if (typeof value !== "string") return <FileField {...commonProps} value={value} />;
  if (options && !field.free)
    return <Select {...commonProps} value={value} options={options} placeholder={placeholder} />;
  return <TextField {...commonProps} {...{ value, placeholder, type, rows, mono }} suggestions={options} />;
}
