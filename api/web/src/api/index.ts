// What the rest of the web console uses to call the API. `decode` parses JSON, and `fetchRaw` returns an unparsed
// response. `perform` sends a request and waits for its operation, whose progress it reports to an `Observer`.
export { ApiError, decode, fetchRaw, hasCause, hasStatus, send } from "./client";
export { useConnection, useReadOnlyReason } from "./connection";
export { followEvents } from "./events";
export { type Observer, perform, progressOf, useOperations, waitForOperation } from "./operations";
export * from "./queries";
export * from "./request";
export * from "./session";
export { openSocket, socketUrlAndProtocols } from "./socket";
export { download, isDirectory, readText } from "./transfer";
export * from "./types";
export * from "./watch";
