// The life cycle of a terminal, text console or screen session, which is an API operation with websockets.
import { useEffect, useState } from "react";
import { ApiError, type ApiRequest, type Operation, openSocket, send, waitForOperation } from "../../../api";

export interface Streams {
  /** The path of the data stream. */
  data: string;
  control: WebSocket;
  operation: Operation;
}

/** Starts an operation with streams, and opens its control stream, which must stay open during the session. */
export async function openStreams(startRequest: ApiRequest): Promise<Streams> {
  const { operation } = await send(startRequest);
  // `fds` maps the name of each stream to the secret of its websocket. The data stream is named "0".
  const secrets = operation?.metadata?.fds;
  if (!operation || !secrets) throw new ApiError("The server started no session");
  const streamPath = (stream: string) => `/1.0/operations/${operation.id}/websocket?secret=${secrets[stream]}`;
  return { operation, data: streamPath("0"), control: openSocket(streamPath("control")) };
}

export interface Session {
  /** Aborted when the view is closed. */
  signal: AbortSignal;
  /** Takes over the console from another client that is connected to it. */
  force: boolean;
  onOpen: () => void;
  /** Called when the streams have closed. The operation's result gives the reason. */
  onEnd: (operation: Operation) => void;
}

export type SessionState = { phase: "connecting" | "connected" } | { phase: "ended"; error?: unknown };

/** Keeps one session open while the component is mounted. `connect` must not change between renders. */
export function useSession(connect: (session: Session) => Promise<void>) {
  const [attempt, setAttempt] = useState({ force: false });
  const [state, setState] = useState<SessionState>({ phase: "connecting" });
  useEffect(() => {
    const controller = new AbortController();
    const { signal } = controller;
    const reportState = (newState: SessionState) => signal.aborted || setState(newState);
    const fail = (error: unknown) => reportState({ phase: "ended", error });
    const onEnd = (operation: Operation) => {
      reportState({ phase: "ended" });
      // `waitForOperation` waits for the operation, and rejects with its error if it has failed.
      if (!signal.aborted) waitForOperation(operation).catch(fail);
    };
    reportState({ phase: "connecting" });
    connect({ signal, force: attempt.force, onOpen: () => reportState({ phase: "connected" }), onEnd }).catch(fail);
    return () => controller.abort();
  }, [connect, attempt]);
  return { state, reconnect: (force: boolean) => setAttempt({ force }) };
}

/** Runs `release` when the signal is aborted, or at once if it has already been aborted. */
export function onAbort(signal: AbortSignal, release: () => void) {
  if (signal.aborted) release();
  else signal.addEventListener("abort", release);
}
