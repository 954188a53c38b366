// Form controls with labels, help texts and error messages.
//
// `classes` joins its non-empty arguments with spaces. `revealInDialog` scrolls an element of a dialog into view.
import { ChevronDown, Search } from "lucide-react";
import { type ReactNode, type Ref, useId } from "react";
import { ToggleButton, ToggleButtonGroup } from "react-aria-components";
import { escapeInvisible } from "./format";
import { classes, escapeInvisibleInNode, revealInDialog } from "./Text";

export interface FieldProps<V> {
  label: string;
  value: V;
  onChange: (value: V) => void;
  /** Keeps the label for screen readers only. */
  hideLabel?: boolean | undefined;
  help?: ReactNode;
  error?: string | undefined;
  required?: boolean | undefined;
  disabled?: boolean | undefined;
  autoFocus?: boolean | undefined;
}

/** A value, or a value with the text shown for it. */
export type Option = string | { value: string; label: string };

function normalize(options: readonly Option[]) {
  return options.map((option) => (typeof option === "string" ? { value: option, label: option } : option));
}

/** Returns the attributes of a control, its label, and its `notes`: the error message and the help text. */
function useField<V>({ label, hideLabel, help, error, required, disabled, autoFocus }: FieldProps<V>) {
  const id = useId();
  const describedBy = classes(Boolean(help) && `${id}-help`, error && `${id}-error`) || undefined;
  return {
    control: { id, required, disabled, autoFocus, "aria-invalid": Boolean(error), "aria-describedby": describedBy },
    label: (
      <label htmlFor={id} className={classes(hideLabel && "visually-hidden")}>
        {escapeInvisible(label)}
      </label>
    ),
    notes: (
      <>
        {error && (
          <p id={`${id}-error`} ref={revealInDialog} className="field-error" role="alert">
            {escapeInvisible(error)}
          </p>
        )}
        {help && (
          <p id={`${id}-help`} className="field-help">
            {escapeInvisibleInNode(help)}
          </p>
        )}
      </>
    ),
  };
}

interface TextProps extends FieldProps<string> {
  type?: "text" | "password" | "number" | "date" | "datetime-local" | undefined;
  placeholder?: string | undefined;
  autoComplete?: string;
  /** Uses a monospaced font. */
  mono?: boolean | undefined;
  /** Renders a text area with this many lines. */
  rows?: number | undefined;
  /** Values that are offered while typing. */
  suggestions?: readonly Option[] | undefined;
}

export function TextField(props: TextProps) {
  const { control, label, notes } = useField(props);
  const { value, placeholder, rows, suggestions, autoComplete = "off" } = props;
  const commonProps = {
    ...control,
    value,
    placeholder,
    autoComplete,
    spellCheck: false,
    autoCapitalize: "none",
    className: classes("input", props.mono && "mono"),
    onChange: (event: { target: { value: string } }) => props.onChange(event.target.value),
  };
  const datalistId = suggestions && `${control.id}-list`;
  return (
    <div className="field">
      {label}
      {rows ? (
        <textarea {...commonProps} rows={rows} />
      ) : (
        <input {...commonProps} type={props.type ?? "text"} list={datalistId} />
      )}
      {suggestions && (
        <datalist id={datalistId}>
          {normalize(suggestions).map((o) => (
            <option key={o.value} value={o.value}>
              {escapeInvisible(o.label)}
            </option>
          ))}
        </datalist>
      )}
      {notes}
    </div>
  );
}

/**
 * A drop-down list. `placeholder` is the label of the empty value. A value that is not among the options is still
 * shown.
 */
export function Select(props: FieldProps<string> & { options: readonly Option[]; placeholder?: string | undefined }) {
  const { control, label, notes } = useField(props);
  const options = normalize(props.options);
  const lacksOption = (value: string) => !options.some((option) => option.value === value);
  if (props.value && lacksOption(props.value)) options.push({ value: props.value, label: props.value });
  if (lacksOption("") && (props.placeholder || !props.value))
    options.unshift({ value: "", label: props.placeholder ?? "Choose…" });
  return (
    <div className="field">
      {label}
      <span className="select">
        <select
          {...control}
          className={classes("input", !props.value && "unset")}
          value={props.value}
          onChange={(event) => props.onChange(event.target.value)}
        >
          {options.map((option) => (
            <option key={option.value} value={option.value}>
              {escapeInvisible(option.label)}
            </option>
          ))}
        </select>
        <ChevronDown />
      </span>
      {notes}
    </div>
  );
}

export function Checkbox(props: FieldProps<boolean>) {
  const { control, notes } = useField(props);
  return (
    <div className="field">
      <label className="checkbox">
        <input
          {...control}
          type="checkbox"
          checked={props.value}
          onChange={(event) => props.onChange(event.target.checked)}
        />
        {escapeInvisible(props.label)}
      </label>
      {notes}
    </div>
  );
}

/** Selects any number of options. The value lists them in the order in which they were chosen. */
export function CheckboxGroup(props: FieldProps<string[]> & { options: readonly Option[] }) {
  const { control, notes } = useField(props);
  const { value: chosenValues, onChange } = props;
  const knownOptions = normalize(props.options);
  const options = [
    ...knownOptions,
    ...normalize(chosenValues.filter((value) => !knownOptions.some((option) => option.value === value))),
  ];
  return (
    <fieldset className="field" disabled={props.disabled} aria-describedby={control["aria-describedby"]}>
      <legend>{props.label}</legend>
      <div className="choices">
        {options.length === 0 && <span className="muted">None available</span>}
        {options.map(({ value, label }) => (
          <Checkbox
            key={value}
            label={label}
            value={chosenValues.includes(value)}
            onChange={(isChecked) =>
              onChange(
                isChecked ? [...chosenValues, value] : chosenValues.filter((chosenValue) => chosenValue !== value),
              )
            }
          />
        ))}
      </div>
      {notes}
    </fieldset>
  );
}

export function FileField(props: FieldProps<File | null>) {
  const { control, label, notes } = useField(props);
  return (
    <div className="field">
      {label}
      <input
        {...control}
        className="input"
        type="file"
        onChange={(event) => props.onChange(event.target.files?.[0] ?? null)}
      />
      {notes}
    </div>
  );
}

type BasicFieldProps = Pick<FieldProps<string>, "label" | "value" | "onChange">;

export function SearchField({
  label,
  value,
  onChange,
  ref,
  hint,
}: BasicFieldProps & { ref?: Ref<HTMLInputElement>; hint?: string }) {
  return (
    <span className="search">
      <Search />
      <input
        ref={ref}
        className="input"
        type="search"
        aria-label={label}
        placeholder={label}
        title={hint}
        spellCheck={false}
        value={value}
        onChange={(event) => onChange(event.target.value)}
      />
    </span>
  );
}

/** A row of toggle buttons that selects one of a few options, such as a time range. */
export function Segments({ label, value, onChange, options }: BasicFieldProps & { options: readonly Option[] }) {
  return (
    <ToggleButtonGroup
      className="segments"
      aria-label={label}
      disallowEmptySelection
      selectedKeys={[value]}
      onSelectionChange={([key]) => onChange(String(key))}
    >
      {normalize(options).map((option) => (
        <ToggleButton key={option.value} id={option.value}>
          {escapeInvisible(option.label)}
        </ToggleButton>
      ))}
    </ToggleButtonGroup>
  );
}
