// Types and helpers for declaring actions. An action is a change that the user can make, such as stopping an instance:
// its form, its API requests, and the equivalent `basalt` command. Its "need" is the permission that it requires.
// Declarations are data and pure functions, so this file and those in catalog/ load without a DOM.
import type { LucideIcon } from "lucide-react";
import type { ApiRequest } from "../api/request.ts";
import type { Need, Schema } from "../api/types.ts";
import type { Option } from "../ui/Field.tsx";

// For the files in catalog/: `request` and `list` build API requests, `Conflict` is the error for a concurrent change
// by another client, and `href` builds the path of a console page.
export { Conflict, list, request } from "../api/request.ts";
export { href } from "../ui/href.ts";
export type { ApiRequest, Need, Schema };

/**
 * The object that an action is applied to. If it has a project, the permission is checked in that project, and the
 * command gets `--project`.
 */
export type Target = object & {
  name?: string | undefined;
  project?: string | undefined;
};

export type Value = string | boolean | string[] | Record<string, string> | File | null;
/** The values of an action's form, by field name. */
export type Input = Record<string, Value>;

/** The options of a drop-down list or of a group of checkboxes, if they are read from the API. */
export interface OptionSource<Data = unknown> {
  request: ApiRequest<Data>;
  options(data: Data): Option[];
}

export function optionsFrom<Item>(
  request: ApiRequest<Item[]>,
  toOption: (item: Item) => Option | false,
): OptionSource<Item[]> {
  return { request, options: (items) => items.map(toOption).filter((entry) => entry !== false) };
}

/**
 * A field of an action's form. The type of its value selects the control: a checkbox for a boolean, checkboxes for a
 * list, a key editor for a map, a file chooser for `null`, and otherwise a text field.
 */
export interface Field<Name = string> {
  name: Name;
  label: string;
  help?: string;
  placeholder?: string;
  required?: boolean;
  /** Hides the field from identities that lack this permission on the whole server. */
  need?: Need;
  /** The server-wide permission for reading the options. Without it, the field is a plain text field. */
  optionsNeed?: Need;
  /** Turns a text field into a drop-down list. */
  options?: readonly Option[] | OptionSource;
  /** Treats the options as suggestions, and allows any text. */
  free?: boolean;
  type?: "password" | "number" | "datetime-local";
  /** Makes the field a text area with this many lines. */
  rows?: number;
  /** Uses a monospaced font. */
  mono?: boolean;
  /** Makes the field half as wide, so that it shares a line with the next such field. */
  half?: boolean;
  /** For a map: the name under which `/1.0/metadata/configuration` lists the valid keys. */
  entity?: string;
  /** The server's name for the field in errors, if it is not `name`: a configuration key, for example. */
  key?: string;
}

export interface Confirmation {
  text: string;
  /** Descriptions of the data that the action destroys. */
  lost?: (string | false)[];
  /** Requires the user to type the target's name. */
  typed?: boolean;
}

/** An action on targets of type `T`, with the form values `I` and the result `R`. */
export interface Action<T, I extends Input = Input, R = unknown> {
  /** The text in menus and on buttons: "Stop", "Create network". */
  label: string;
  /** The text on the dialog's submit button. Default: the label. */
  submit?: string;
  icon?: LucideIcon;
  /** The required permission. */
  need: Need | "nothing";
  /** The entry of `api_extensions` that the action requires. */
  extension?: string;
  /** Shows the action in the style of a destructive one. */
  danger?: boolean;
  /** A wider dialog, with three `half` fields in a line. */
  wide?: boolean;
  /** Returns false to hide the action, because it makes no sense for this target. */
  applies?: (target: T) => boolean;
  /** Returns the reason why the action cannot run at the moment, if any. */
  blocked?: (target: T) => string | false | undefined;
  /** The dialog's title. Default: the label and the target's name. */
  title?: (target: T) => string;
  /** The initial values of the form. */
  initial?: (target: T) => I;
  /** Returns the fields of the form. An action without fields and without a confirmation runs without a dialog. */
  fields?(target: T, input: I): (Field<NoInfer<keyof I & string>> | false)[];
  confirm?(target: T, input: I): Confirmation | undefined;
  /** Returns the reason why the form cannot be submitted yet, for checks that the server cannot make. */
  incomplete?(target: T, input: I): string | false;
  /** Returns the API requests. They are sent in order, each after the operation of the previous one has finished. */
  request(target: T, input: I): ApiRequest<R> | [...ApiRequest[], ApiRequest<R>];
  /** The arguments of `basalt`. `false` entries are left out. */
  command(target: T, input: I): (string | false)[];
  /** The commands that run before `command`, if the action has several steps. */
  before?(target: T, input: I): (string | false)[][];
  /** What the command reads from standard input. Never a secret. */
  stdin?(target: T, input: I): string | undefined;
  /** The notification after success, such as "Stopped web1". */
  done(target: T, input: I): string;
  /** Extracts a secret from the result, such as a token, which a dialog then shows once. */
  reveal?(result: R, target: T, input: I): { label: string; value: string; note?: string };
  /** The page to open afterwards. */
  next?(target: T, input: I): string | undefined;
}

/**
 * An action with an example. A test runs the example's command, and checks that it sends the same requests as the
 * action.
 */
export type ActionWithExample<T, I extends Input = Input, R = unknown> = Action<T, I, R> & {
  example: {
    target: T;
    input?: Partial<NoInfer<I>>;
    /**
     * The responses, by path, to the `GET` requests that the command sends before its changes. No entry is needed if
     * the example's target can serve as the response. `null` means "not found".
     */
    reads?: Record<string, unknown>;
    /** The answers to the prompts of the command. */
    typed?: string;
  };
};

/**
 * Widens the types of initial values to those of their fields: `false` to `boolean`, `null` to a file, `[]` to a list.
 */
type WidenedInput<I extends Input> = {
  [Name in keyof I]: I[Name] extends boolean
    ? boolean
    : I[Name] extends null
      ? File | null
      : I[Name] extends never[]
        ? string[]
        : I[Name];
};

/** Returns a function that declares actions on targets of type `T`. */
export function actionsOn<T extends Target>() {
  // Without the cast, a field with the initial value `false` would have the literal type `false`.
  return <I extends Input = Record<never, Value>, R = unknown>(
    action: Omit<ActionWithExample<T, WidenedInput<I>, R>, "initial"> & { initial?: (target: T) => I },
  ) => action as ActionWithExample<T, WidenedInput<I>, R>;
}

/**
 * Returns `--name=value`, `--name` for `true`, or `false` for an empty value. The `=` prevents a value with a leading
 * hyphen from being parsed as an option.
 */
export function flag(name: string, value: string | boolean | undefined): string | false {
  return value === true ? `--${name}` : value ? `--${name}=${value}` : false;
}

/** `KEY=VALUE` arguments. */
export function keyValueArgs(config: Record<string, string>): string[] {
  return Object.entries(config).map(([key, value]) => `${key}=${value}`);
}

export function withoutEmptyValues(config: Record<string, string>): Record<string, string> {
  return Object.fromEntries(Object.entries(config).filter(([, value]) => value !== ""));
}

/** Returns the action's initial form values with `overrides` applied. */
export function initialInputOf<T>(action: Action<T>, target: T, overrides?: Partial<Input>): Input {
  return Object.assign({}, action.initial?.(target), overrides);
}

export function requestsOf<T>(action: Action<T>, target: T, input: Input): ApiRequest[] {
  return [action.request(target, input)].flat();
}

/** The arguments of `basalt`, with the project. */
export function argumentsOf<T extends Target>(action: Action<T>, target: T, input: Input): string[] {
  const args = action.command(target, input).filter((word) => word !== false);
  const optionsEnd = args.includes("--") ? args.indexOf("--") : args.length;
  return [
    ...args.slice(0, optionsEnd),
    ...(target.project ? ["--project", target.project] : []),
    ...args.slice(optionsEnd),
  ];
}

/** The arguments of each `basalt` command in the action's `before` list. */
export function earlierArgumentsOf<T>(action: Action<T>, target: T, input: Input): string[][] {
  return (action.before?.(target, input) ?? []).map((args) => args.filter((word) => word !== false));
}

/** Characters that a terminal would act on, or not show, if they were pasted. */
const UNPRINTABLE = /(?!\n)[\p{Cc}\p{Bidi_Control}\u2028\u2029\u200b\ufeff]/gu;

/** Quotes a word for a POSIX shell. */
export function quote(word: string): string {
  if (/^[\w@%+:,./-][\w@%+=:,./-]*$/.test(word)) return word;
  const octalEscapes = (text: string) =>
    [...new TextEncoder().encode(text)].map((byte) => `\\${byte.toString(8).padStart(3, "0")}`).join("");
  return `'${word.replaceAll("'", "'\\''").replace(UNPRINTABLE, (character) => `'$'${octalEscapes(character)}''`)}'`;
}

/** A command line for `basalt` with these arguments. */
export function basaltCommandLine(args: readonly string[], stdin?: string): string {
  const line = ["basalt", ...args].map(quote).join(" ");
  return stdin === undefined ? line : `printf %s ${quote(stdin)} | ${line}`;
}

/** Returns the shell command line that is equivalent to the action. */
export function commandOf<T extends Target>(
  action: Action<T>,
  target: T,
  input = initialInputOf(action, target),
): string {
  const earlierCommands = earlierArgumentsOf(action, target, input).map((args) => basaltCommandLine(args));
  return [
    ...earlierCommands,
    basaltCommandLine(argumentsOf(action, target, input), action.stdin?.(target, input)),
  ].join(" &&\n");
}
