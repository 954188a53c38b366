import { createStore } from "../store";
import { ApiError, hasStatus, send, sendChange } from "./client";
import { type ApiRequest, request } from "./request";
import { upload } from "./transfer";
import type { Operation } from "./types";

/** Milliseconds between checks for missed events. The server forgets an operation 10 s after its end. */
const POLL = 3000;
/** Milliseconds for which an end is remembered: its event may arrive before the answer that names the operation. */
const REMEMBERED = 60_000;

const known = new Map<string, Operation>();
const waiters = new Map<string, (operation: Operation) => void>();
const running = createStore<Operation[]>([]);
let publishing = false;
let polling = false;

const hasEnded = (operation: Operation) => operation.status_code >= 200;

/** Tasks that are in progress, whoever started them. Terminals and tokens are operations too, but no work. */
export const useOperations = running.useValue;

export function progressOf({ metadata }: Operation): string {
  const texts = Object.entries(metadata ?? {}).filter(
    ([key, text]) => key.endsWith("_progress") && typeof text === "string",
  );
  return String(texts.at(-1)?.[1] ?? "");
}

export function record(operation: Operation) {
  const old = known.get(operation.id);
  if (old && hasEnded(old)) return;
  known.set(operation.id, operation);
  if (hasEnded(operation)) setTimeout(() => known.delete(operation.id), REMEMBERED);
  waiters.get(operation.id)?.(operation);
  if (!publishing)
    setTimeout(() => {
      publishing = false;
      running.set([...known.values()].filter((other) => other.class === "task" && !hasEnded(other)));
    }, 100);
  publishing = true;
  if (!hasEnded(operation)) schedule();
}

function schedule() {
  if (polling) return;
  polling = true;
  setTimeout(async () => {
    const watched = () =>
      [...known.values()].some((one) => !hasEnded(one) && (one.class === "task" || waiters.has(one.id)));
    if (watched()) await reconcile();
    polling = false;
    if (watched()) schedule();
  }, POLL);
}

/** Learns of the starts and ends whose events were missed. After a failure, the next call tries again. */
export async function reconcile() {
  const missing = new Map([...known].filter(([, operation]) => !hasEnded(operation)));
  const all: ApiRequest<Record<string, Operation[]>> = {
    method: "get",
    url: "/1.0/operations?all-projects=true&recursion=1",
  };
  const answer = await send(all).catch(() => undefined);
  for (const operation of Object.values(answer?.data ?? {}).flat()) {
    missing.delete(operation.id);
    record(operation);
  }
  for (const [id, operation] of missing) {
    try {
      record((await send(request("get", "/1.0/operations/{id}", { id }))).data);
    } catch (error) {
      if (!hasStatus(error, 403, 404)) return;
      const err =
        "The server no longer knows this operation, so its result is unknown: check the object before you repeat it";
      record({ ...operation, status_code: 400, err });
    }
  }
}

/** Resolves when the operation has succeeded, and rejects with its error otherwise. */
export function finished(started: Operation, onProgress?: (text: string) => void): Promise<Operation> {
  record(started);
  return new Promise((resolve, reject) => {
    const update = (operation: Operation) => {
      if (!hasEnded(operation)) return onProgress?.(progressOf(operation));
      waiters.delete(operation.id);
      if (operation.status_code === 200) resolve(operation);
      else reject(new ApiError(operation.err || operation.status, 0, operation.err_cause ?? undefined));
    };
    waiters.set(started.id, update);
    update(known.get(started.id) ?? started);
  });
}

export interface Observer {
  onProgress?: (text: string) => void;
  /** The server has started this operation. */
  onOperation?: (operation: Operation) => void;
  /** Aborts an upload. */
  signal?: AbortSignal;
}

/** Sends a change, uploading its body if that is a file, and waits for the end of its task, which it then returns. */
export async function perform<T>(
  change: ApiRequest<T>,
  { onProgress, onOperation, signal }: Observer = {},
): Promise<T> {
  const { data, operation } = await (change.body instanceof Blob
    ? upload(change, onProgress, signal)
    : sendChange(change));
  if (operation?.class !== "task") return data;
  onOperation?.(operation);
  return Object.assign({}, data, await finished(operation, onProgress));
}
