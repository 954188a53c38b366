// Declares actions as data and pure functions. This file and those in catalog/ load without a DOM.
import type { LucideIcon } from "lucide-react";
import type { ApiRequest } from "../api/request.ts";
import type { Need, Schema } from "../api/types.ts";
import type { Option } from "../ui/Field.tsx";

export { Conflict, list, request } from "../api/request.ts";
export { href } from "../ui/href.ts";
export type { ApiRequest, Need, Schema };

/** What an action is applied to. With a project, the need is checked there, and the command gets `--project`. */
export type Target = object & {
  name?: string | undefined;
  project?: string | undefined;
};

export type Value = string | boolean | string[] | Record<string, string> | File | null;
export type Input = Record<string, Value>;

/** Options that are read from the API. */
export interface Source<Data = unknown> {
  request: ApiRequest<Data>;
  options(data: Data): Option[];
}

export function optionsFrom<Item>(request: ApiRequest<Item[]>, option: (item: Item) => Option | false): Source<Item[]> {
  return { request, options: (items) => items.map(option).filter((entry) => entry !== false) };
}

/** The control follows from the value: a checkbox, checkboxes for a list, keys for a map, a file for `null`, else text. */
export interface Field<Name = string> {
  name: Name;
  label: string;
  help?: string;
  placeholder?: string;
  required?: boolean;
  /** Hidden from identities without this need on the server. */
  need?: Need;
  /** Without this need on the server, the options are not read, and the value is typed. */
  optionsNeed?: Need;
  /** Makes a text a choice. */
  options?: readonly Option[] | Source;
  /** The options are only offered, and any text is allowed. */
  free?: boolean;
  type?: "password" | "number" | "datetime-local";
  rows?: number;
  mono?: boolean;
  /** Shares its line with another such field. */
  half?: boolean;
  /** For a map: the kind of object in `/1.0/metadata/configuration`. */
  entity?: string;
  /** The server's name for the field in errors, if it is not `name`: a configuration key, for example. */
  key?: string;
}

export interface Confirmation {
  text: string;
  /** What cannot be recovered afterwards. */
  lost?: (string | false)[];
  /** The name must be typed. */
  typed?: boolean;
}

export interface Action<T, I extends Input = Input, R = unknown> {
  /** The text in menus and on buttons: "Stop", "Create network". */
  label: string;
  /** The text on the button of its dialog, if that is not the label. */
  submit?: string;
  icon?: LucideIcon;
  need: Need | "nothing";
  /** The entry of `api_extensions` that it requires. */
  extension?: string;
  danger?: boolean;
  /** A wider dialog, with three `half` fields in a line. */
  wide?: boolean;
  /** False hides it: it makes no sense for this target. */
  applies?: (target: T) => boolean;
  /** Why it cannot run now. */
  blocked?: (target: T) => string | false | undefined;
  /** The dialog's title. Default: the label and the target's name. */
  title?: (target: T) => string;
  initial?: (target: T) => I;
  /** Without fields and confirmation, the action runs at once. */
  fields?(target: T, input: I): (Field<NoInfer<keyof I & string>> | false)[];
  confirm?(target: T, input: I): Confirmation | undefined;
  /** Why the input cannot be sent yet, where the server cannot know. */
  incomplete?(target: T, input: I): string | false;
  /** Several are sent in order, each after the operation of the one before. */
  request(target: T, input: I): ApiRequest<R> | [...ApiRequest[], ApiRequest<R>];
  /** The arguments of `basalt`. `false` entries are left out. */
  command(target: T, input: I): (string | false)[];
  /** Complete commands that run before it, if the action has several steps. */
  before?(target: T, input: I): (string | false)[][];
  /** What the command reads from standard input. Never a secret. */
  stdin?(target: T, input: I): string | undefined;
  /** The notification: "Stopped web1". */
  done(target: T, input: I): string;
  /** A result that is shown once, such as a token. */
  reveal?(result: R, target: T, input: I): { label: string; value: string; note?: string };
  /** The page to open afterwards. */
  next?(target: T, input: I): string | undefined;
}

/** With the example, a test checks that the command sends the same requests. */
export type Declared<T, I extends Input = Input, R = unknown> = Action<T, I, R> & {
  example: {
    target: T;
    input?: Partial<NoInfer<I>>;
    /** By path, what the command reads first, if the target does not have it. `null` is "not found". */
    reads?: Record<string, unknown>;
    /** The answers to the prompts of the command. */
    typed?: string;
  };
};

type Widened<I extends Input> = {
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
  // Without the cast, the initial value `false` would make that the only value of its field.
  return <I extends Input = Record<never, Value>, R = unknown>(
    action: Omit<Declared<T, Widened<I>, R>, "initial"> & { initial?: (target: T) => I },
  ) => action as Declared<T, Widened<I>, R>;
}

/** `--name=value`, or nothing for an empty value. The `=` keeps a value that starts with a hyphen from being an option. */
export function flag(name: string, value: string | boolean | undefined): string | false {
  return value === true ? `--${name}` : value ? `--${name}=${value}` : false;
}

/** `KEY=VALUE` arguments. */
export function pairs(config: Record<string, string>): string[] {
  return Object.entries(config).map(([key, value]) => `${key}=${value}`);
}

/** Leaves out the keys without a value. */
export function filled(config: Record<string, string>): Record<string, string> {
  return Object.fromEntries(Object.entries(config).filter(([, value]) => value !== ""));
}

export function inputOf<T>(action: Action<T>, target: T, given?: Partial<Input>): Input {
  return Object.assign({}, action.initial?.(target), given);
}

export function requestsOf<T>(action: Action<T>, target: T, input: Input): ApiRequest[] {
  return [action.request(target, input)].flat();
}

/** The arguments of `basalt`, with the project. */
export function argumentsOf<T extends Target>(action: Action<T>, target: T, input: Input): string[] {
  const words = action.command(target, input).filter((word) => word !== false);
  const end = words.includes("--") ? words.indexOf("--") : words.length;
  return [...words.slice(0, end), ...(target.project ? ["--project", target.project] : []), ...words.slice(end)];
}

export function earlierArgumentsOf<T>(action: Action<T>, target: T, input: Input): string[][] {
  return (action.before?.(target, input) ?? []).map((words) => words.filter((word) => word !== false));
}

/** Characters that a terminal would act on, or not show, if they were pasted. */
const UNPRINTABLE = /(?!\n)[\p{Cc}\p{Bidi_Control}\u2028\u2029\u200b\ufeff]/gu;

/** Quotes a word for a POSIX shell. */
export function quote(word: string): string {
  if (/^[\w@%+:,./-][\w@%+=:,./-]*$/.test(word)) return word;
  const octal = (text: string) =>
    [...new TextEncoder().encode(text)].map((byte) => `\\${byte.toString(8).padStart(3, "0")}`).join("");
  return `'${word.replaceAll("'", "'\\''").replace(UNPRINTABLE, (character) => `'$'${octal(character)}''`)}'`;
}

/** A command line for `basalt` with these arguments. */
export function shell(words: readonly string[], stdin?: string): string {
  const line = ["basalt", ...words].map(quote).join(" ");
  return stdin === undefined ? line : `printf %s ${quote(stdin)} | ${line}`;
}

export function commandOf<T extends Target>(action: Action<T>, target: T, input = inputOf(action, target)): string {
  const earlier = earlierArgumentsOf(action, target, input).map((words) => shell(words));
  return [...earlier, shell(argumentsOf(action, target, input), action.stdin?.(target, input))].join(" &&\n");
}
