import { createStore } from "../store";
import { connection, observe } from "./connection";
import type { ApiRequest, Editable } from "./request";
import type { ErrorCause, Operation } from "./types";

/** A refusal or a failure, in the server's words. The status is 0 if no HTTP status applies. */
export class ApiError extends Error {
  readonly status: number;
  override readonly cause: ErrorCause | undefined;

  constructor(message: string, status = 0, cause?: ErrorCause) {
    super(message);
    this.status = status;
    this.cause = cause;
  }
}

export function hasCause(error: unknown, type: ErrorCause["type"]): boolean {
  return error instanceof ApiError && error.cause?.type === type;
}

export function hasStatus(error: unknown, ...statuses: number[]): boolean {
  return error instanceof ApiError && statuses.includes(error.status);
}

/** The second secret of a login; the first is a cookie that scripts cannot read. */
export const PROOF = "basalt.proof";

/** Counts the signs that the login has ended or lost rights. */
export const doubts = createStore(0);

/** The one place that takes the server's word for a type. */
export function decode<T>(text: string): T {
  return JSON.parse(text) as T;
}

interface Envelope<T> {
  type: string;
  error?: string;
  error_cause?: ErrorCause;
  metadata: T & Operation;
}

export interface Answer<T> {
  data: T;
  etag: string;
  /** Set if the request started one; `data` is then the same. */
  operation: Operation | undefined;
}

export function headersOf({ body, headers }: ApiRequest): Record<string, string> {
  const proof = localStorage.getItem(PROOF);
  const type = body instanceof Blob ? "application/octet-stream" : "application/json";
  // A browser sends each character of a header as one byte, and the server expects UTF-8.
  const bytes = (text: string) => String.fromCharCode(...new TextEncoder().encode(text));
  const own = Object.fromEntries(Object.entries(headers ?? {}).map(([name, value]) => [name, bytes(value)]));
  return { ...(proof && { "X-Basalt-Proof": proof }), ...(body !== undefined && { "Content-Type": type }), ...own };
}

/** Reads an envelope, and throws if it is a refusal. */
export function unwrap<T>(status: number, text: string, etag = ""): Answer<T> {
  let envelope: Envelope<T>;
  try {
    envelope = decode(text);
  } catch {
    throw new ApiError(`The answer (HTTP ${status}) is not from the API: check any proxy in front of it`, status);
  }
  if (status === 401 || status === 403) doubts.set(doubts.get() + 1);
  if (status >= 400) throw new ApiError(envelope.error || `HTTP ${status}`, status, envelope.error_cause);
  return { data: envelope.metadata, etag, operation: envelope.type === "async" ? envelope.metadata : undefined };
}

/** Returns the response itself, for content that is not JSON, such as a log or a screenshot. Throws refusals. */
export async function fetchRaw(request: ApiRequest, signal?: AbortSignal): Promise<Response> {
  const { method, url, body } = request;
  const payload = body instanceof Blob ? body : (JSON.stringify(body) ?? null);
  const options = { method: method.toUpperCase(), headers: headersOf(request), body: payload, signal: signal ?? null };
  const response = await fetch(url, options).catch((error) => {
    if (signal?.aborted) throw error;
    const advice = method === "get" ? "" : ": check whether the change was made before you repeat it";
    throw new ApiError(`The server did not answer${advice}`);
  });
  // The instance watch reports the recovery, and knows more about the cause.
  if (response.headers.has("x-basalt-stale") && connection.get().state === "live") observe("stale");
  if (!response.ok) unwrap(response.status, await response.text());
  return response;
}

/** Sends a request. It does not wait for an operation: `perform` does. */
export async function send<T>(request: ApiRequest<T>, signal?: AbortSignal): Promise<Answer<T>> {
  const response = await fetchRaw(request, signal);
  return unwrap(response.status, await response.text(), response.headers.get("etag") ?? "");
}

/** Attempts at an edit while others keep changing the object. */
const EDIT_ATTEMPTS = 3;

/** Like `send`. An edit is applied to the object as it is now, and only to that version. */
export async function sendChange<T>(change: ApiRequest<T>): Promise<Answer<T>> {
  if (!change.revise) return send(change);
  for (let attempt = 1; ; attempt++) {
    const { data, etag } = await send<Editable>({ method: "get", url: change.url });
    try {
      return await send({ ...change, body: change.revise(data), headers: { ...change.headers, "If-Match": etag } });
    } catch (error) {
      if (!hasStatus(error, 412) || attempt === EDIT_ATTEMPTS) throw error;
    }
  }
}
