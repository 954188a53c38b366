// A terminal in the browser (xterm.js), connected to a shell in the guest or to its text console.
import { FitAddon } from "@xterm/addon-fit";
import { Terminal as Emulator } from "@xterm/xterm";
import "@xterm/xterm/css/xterm.css";
import { useBlocker } from "@tanstack/react-router";
import { useCallback, useRef, useState } from "react";
import { fetchRaw, type InstanceRow, openSocket, request } from "../../../api";
import { designToken } from "../../../ui";
import { onAbort, openStreams, type Session, useSession } from "./session";
import { Viewer } from "./Viewer";

const SHELL_COMMAND = ["/bin/sh", "-c", "command -v bash >/dev/null && exec bash -l; exec sh -l"];
/**
 * The number of the OSC escape sequence that creates a hyperlink. The emulator ignores this sequence, so that a guest
 * cannot display links.
 */
const OSC_HYPERLINK = 8;

/**
 * A guest can set neither the clipboard nor the window title: the emulator has no clipboard add-on and no title
 * listener.
 */
function createEmulator(element: HTMLElement, signal: AbortSignal): Emulator {
  const theme = { background: designToken("screen"), foreground: designToken("screen-text") };
  const emulator = new Emulator({
    fontFamily: designToken("mono"),
    fontSize: 13,
    scrollback: 10_000,
    theme,
    minimumContrastRatio: 4.5,
  });
  const fitAddon = new FitAddon();
  emulator.loadAddon(fitAddon);
  emulator.parser.registerOscHandler(OSC_HYPERLINK, () => true);
  emulator.open(element);
  fitAddon.fit();
  const observer = new ResizeObserver(() => fitAddon.fit());
  observer.observe(element);
  onAbort(signal, () => {
    observer.disconnect();
    emulator.dispose();
  });
  return emulator;
}

async function attach(
  emulator: Emulator,
  params: { name: string; project: string },
  isTextConsole: boolean,
  session: Session,
) {
  // `force` takes over the text console from another client that is connected to it.
  const { signal, force } = session;
  if (isTextConsole) {
    // Replay the log before connecting the input. The emulator answers terminal queries in the log, and the guest would
    // receive those answers as typed text.
    const log = await fetchRaw(request("get", "/1.0/instances/{name}/console", params), signal).then(
      (response) => response.arrayBuffer(),
      () => new ArrayBuffer(0),
    );
    await new Promise<void>((resolve) => emulator.write(new Uint8Array(log), resolve));
  }
  const size = { width: emulator.cols, height: emulator.rows };
  const execOptions = {
    command: SHELL_COMMAND,
    environment: { TERM: "xterm-256color" },
    interactive: true,
    "wait-for-websocket": true,
  };
  const {
    data: dataSocketPath,
    control,
    operation,
  } = await openStreams(
    isTextConsole
      ? request("post", "/1.0/instances/{name}/console", params, { ...size, type: "console", force })
      : request("post", "/1.0/instances/{name}/exec", params, { ...size, ...execOptions }),
  );
  const socket = openSocket(dataSocketPath);
  const close = () => {
    socket.close();
    control.close();
  };
  onAbort(signal, close);
  if (signal.aborted) return;
  const write = (destination: WebSocket, message: string | Uint8Array<ArrayBuffer>) =>
    destination.readyState === WebSocket.OPEN && destination.send(message);
  const resize = () => {
    const args = { width: String(emulator.cols), height: String(emulator.rows) };
    write(control, JSON.stringify({ command: "window-resize", args }));
  };
  control.onopen = resize;
  emulator.onResize(resize);
  emulator.onData((text) => write(socket, new TextEncoder().encode(text)));
  emulator.onBinary((text) =>
    write(
      socket,
      Uint8Array.from(text, (byte) => byte.charCodeAt(0)),
    ),
  );
  socket.onopen = session.onOpen;
  // A text frame marks the end of the output.
  socket.onmessage = ({ data }) =>
    data instanceof ArrayBuffer ? emulator.write(new Uint8Array(data)) : socket.close();
  socket.onclose = () => {
    close();
    session.onEnd(operation);
  };
  emulator.focus();
}

/** A shell in the guest, or its text console. */
export default function Terminal({ instance, view }: { instance: InstanceRow; view: "terminal" | "console" }) {
  const { name, project } = instance;
  const element = useRef<HTMLDivElement>(null);
  const [hasTyped, setHasTyped] = useState(false);
  const connect = useCallback(
    async (session: Session) => {
      if (!element.current) return;
      const emulator = createEmulator(element.current, session.signal);
      setHasTyped(false);
      emulator.onKey(() => setHasTyped(true));
      await attach(emulator, { name, project }, view === "console", session);
    },
    [name, project, view],
  );
  const session = useSession(connect);
  useBlocker({
    disabled: !(view === "terminal" && hasTyped && session.state.phase === "connected"),
    shouldBlockFn: ({ action }) =>
      action !== "REPLACE" && !window.confirm("Leave the terminal? This ends its programs."),
  });
  // The arguments of the `basalt` command that opens the same shell or console.
  const command = view === "console" ? ["console", name] : ["exec", name, "--", "sh", "-l"];
  return <Viewer {...{ instance, view, command, session }} ref={element} />;
}
