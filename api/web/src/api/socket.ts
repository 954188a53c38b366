// Websockets to the API. A login session has two secrets: a cookie, and the "proof", which other requests send in a
// header. A browser cannot set the headers of a websocket, so here the proof is sent as a subprotocol.
import { decode, PROOF_STORAGE_KEY } from "./client";

const CONNECT_TIMEOUT_MS = 15_000;
const MIN_RETRY_DELAY_MS = 250;
const MAX_RETRY_DELAY_MS = 3000;

/** The URL and the subprotocols of a websocket of the API, for a library that opens it. */
export function socketUrlAndProtocols(url: string) {
  const proof = localStorage.getItem(PROOF_STORAGE_KEY);
  return {
    url: location.origin.replace(/^http/, "ws") + url,
    protocols: proof ? ["basalt", `basalt.proof.${proof}`] : ["basalt"],
  };
}

export function openSocket(path: string): WebSocket {
  const { url, protocols } = socketUrlAndProtocols(path);
  const socket = new WebSocket(url, protocols);
  socket.binaryType = "arraybuffer";
  return socket;
}

interface Listener<T> {
  onMessage: (message: T) => void;
  onOpen?: () => void;
  /**
   * Called when the connection fails or closes. `failures` counts the failed attempts since the last successful one.
   */
  onBreak?: (failures: number) => void;
  /** The time without a message after which the connection counts as broken. */
  idleTimeoutMs?: number;
}

/** Receives JSON messages, and reconnects until the returned function is called. */
export function listen<T>(path: string, { onMessage, onOpen, onBreak, idleTimeoutMs }: Listener<T>): () => void {
  let socket: WebSocket;
  let timer = 0;
  let failures = 0;
  const setTimer = (delayMs: number | undefined, callback: () => void) => {
    clearTimeout(timer);
    if (delayMs) timer = window.setTimeout(callback, delayMs);
  };
  const close = () => {
    clearTimeout(timer);
    socket.onopen = socket.onmessage = socket.onclose = null;
    socket.close();
  };
  const handleBreak = () => {
    close();
    // The delay has jitter, because all browsers lose their connection to a member at the same time.
    setTimer(Math.min(MIN_RETRY_DELAY_MS * 2 ** failures, MAX_RETRY_DELAY_MS) * (1 + Math.random() / 2), connect);
    onBreak?.(failures++);
  };
  const connect = () => {
    socket = openSocket(path);
    setTimer(CONNECT_TIMEOUT_MS, handleBreak);
    socket.onclose = handleBreak;
    socket.onopen = () => {
      failures = 0;
      setTimer(idleTimeoutMs, handleBreak);
      onOpen?.();
    };
    socket.onmessage = ({ data }) => {
      setTimer(idleTimeoutMs, handleBreak);
      if (typeof data === "string") onMessage(decode(data));
    };
  };
  connect();
  return close;
}
