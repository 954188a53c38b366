// Requests as plain data, checked against the OpenAPI document. Needs no DOM.
import { createQuerySerializer, defaultPathSerializer } from "openapi-fetch";
import type { paths } from "./openapi";

export type Method = "get" | "post" | "put" | "patch" | "delete";

export interface ApiRequest<Result = unknown> {
  method: Method;
  /** Path and query. */
  url: string;
  /** A `Blob` is uploaded as it is; anything else is sent as JSON. */
  body?: unknown;
  headers?: Record<string, string>;
  /**
   * Makes the change an edit. The object is read first, this returns the body for that version or throws a `Conflict`, and the
   * request carries that version's ETag. `body` is then only what would be sent if nobody else had changed the object.
   */
  revise?: (current: Editable) => unknown;
  /** Never set: carries the type of the answer's `metadata`. */
  result?: Result;
}

/** An instance or a profile, as the server returns it. */
export interface Editable {
  config: Record<string, string>;
  devices: Record<string, Record<string, string>>;
  expanded_config?: Record<string, string>;
  expanded_devices?: Record<string, Record<string, string>>;
}

/** Somebody else has changed what an edit is about. */
export class Conflict extends Error {
  constructor(what: string) {
    super(`Nothing was saved: ${what}. Close this dialog, and look at the present state before you try again.`);
  }
}

export type Path<M extends Method> = {
  [P in keyof paths]: paths[P][M] extends { responses: unknown } ? P : never;
}[keyof paths];

type Part<Route, Name extends string> = Route extends { parameters: { [_ in Name]?: infer Fields } }
  ? [NonNullable<Fields>] extends [never]
    ? unknown
    : NonNullable<Fields>
  : unknown;
type Loose<Fields> = { [Name in keyof Fields]: Fields[Name] | undefined };

/** The parameters of the path and of the query, in one object. */
export type Params<M extends Method, P extends keyof paths> = Part<paths[P][M], "path"> &
  Loose<Part<paths[P][M], "query">>;

type Content<Holder> = Holder extends { content: infer Types } ? Types : never;
type Json<Types> = Types extends { "application/json": infer Value } ? Value : never;
type Upload<Types> = Types extends { "application/octet-stream": unknown } ? Blob : never;
type Sent<Route> = Route extends { requestBody?: infer Holder } ? Content<Holder> : never;
type Answers<Route> = Route extends { responses: infer All } ? All[keyof All & (200 | 201 | 202)] : never;
type Metadata<Envelope> = Envelope extends { metadata: infer Value } ? Exclude<Value, undefined> : never;

export type Body<M extends Method, P extends keyof paths> = Json<Sent<paths[P][M]>> | Upload<Sent<paths[P][M]>>;
export type Result<M extends Method, P extends keyof paths> = Metadata<Json<Content<Answers<paths[P][M]>>>>;

/** The objects of a list, whose type in the document also allows URLs. */
export type Item<P extends keyof paths> =
  Result<"get", P> extends infer List ? (List extends (infer Entry)[] ? Exclude<Entry, string> : never) : never;

const serializeQuery = createQuerySerializer();

/** Fills in the path's parameters, and puts the others into the query unless they are empty. */
export function urlOf(path: string, params: unknown): string {
  const entries = Object.entries(params ?? {});
  const query = entries.filter(([name, value]) => !path.includes(`{${name}}`) && value !== "" && value !== false);
  const search = serializeQuery(Object.fromEntries(query));
  return defaultPathSerializer(path, Object.fromEntries(entries)) + (search && `?${search}`);
}

export function request<M extends Method, P extends Path<M> & keyof paths>(
  method: M,
  path: P,
  params: Params<M, P>,
  body?: Body<M, P>,
  headers?: Record<string, string>,
): ApiRequest<Result<M, P>> {
  return { method, url: urlOf(path, params), ...(body !== undefined && { body }), ...(headers && { headers }) };
}

/** Asks for the objects of a list instead of their URLs. */
export function list<P extends Path<"get">>(path: P, params: Params<"get", P>): ApiRequest<Item<P>[]> {
  return { method: "get", url: urlOf(path, Object.assign({ recursion: 1 }, params)) };
}
