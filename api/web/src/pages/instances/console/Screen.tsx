// The graphical console of a VM, through noVNC.
import RFB from "@novnc/novnc";
import { Keyboard } from "lucide-react";
import { useCallback, useRef, useState } from "react";
import { type InstanceRow, request, socketUrlAndProtocols } from "../../../api";
import { Button, Dialog, TextField } from "../../../ui";
import { onAbort, openStreams, type Session, useSession } from "./session";
import { Viewer } from "./Viewer";

const SHIFT_KEYSYM = 0xffe1;
/** The X11 keysyms of Return and Tab. The keysym of a printable ASCII character equals its character code. */
const KEYSYMS: Record<string, number> = { "\n": 0xff0d, "\t": 0xff09 };
const SHIFTED_CHARACTERS = /[A-Z~!@#$%^&*()_+{}|:"<>?]/;
const TYPABLE_TEXT = /^[ -~\n\t]*$/;
/** Keys are sent slowly, because an emulated keyboard has a small buffer. */
const KEY_INTERVAL_MS = 25;

/** Sends text as key presses. QEMU maps a keysym to a key of the US layout, but does not press Shift for it. */
async function typeText(screen: RFB, text: string) {
  for (const character of text) {
    const needsShift = SHIFTED_CHARACTERS.test(character);
    // The arguments of `sendKey` are the keysym, the physical key (`null`: unknown), and whether the key is pressed or
    // released. Without the last argument, the key is pressed and then released.
    if (needsShift) screen.sendKey(SHIFT_KEYSYM, null, true);
    screen.sendKey(KEYSYMS[character] ?? character.charCodeAt(0), null);
    if (needsShift) screen.sendKey(SHIFT_KEYSYM, null, false);
    await new Promise((resolve) => setTimeout(resolve, KEY_INTERVAL_MS));
  }
}

function TypeDialog({ onType, onClose }: { onType: (text: string) => void; onClose: () => void }) {
  const [text, setText] = useState("");
  const error = TYPABLE_TEXT.test(text) ? undefined : "Only ASCII characters can be typed";
  const submit = () => {
    if (error) return;
    onType(text);
    onClose();
  };
  const buttons = (
    <>
      <Button onPress={onClose}>Cancel</Button>
      <Button submit variant="primary" disabled={error}>
        Type
      </Button>
    </>
  );
  const help = "Sent as key presses, for a guest with the US keyboard layout.";
  return (
    <Dialog title="Type text" onClose={onClose} onSubmit={submit} buttons={buttons}>
      <TextField label="Text" rows={4} mono autoFocus value={text} onChange={setText} error={error} help={help} />
    </Dialog>
  );
}

/** The display of a VM, over VNC. */
export default function Screen({ instance }: { instance: InstanceRow }) {
  const { name, project } = instance;
  const element = useRef<HTMLDivElement>(null);
  const [screen, setScreen] = useState<RFB>();
  const [isTypeDialogOpen, setIsTypeDialogOpen] = useState(false);
  const connect = useCallback(
    // With `force`, the console is taken over from another client that is connected to it.
    async ({ signal, force, onOpen, onEnd }: Session) => {
      const consoleRequest = request(
        "post",
        "/1.0/instances/{name}/console",
        { name, project },
        { type: "vnc", force },
      );
      // The VNC data flows over one websocket. A second one, `control`, must stay open during the session.
      const { data: dataStreamPath, control, operation } = await openStreams(consoleRequest);
      onAbort(signal, () => control.close());
      if (signal.aborted || !element.current) return;
      const { url, protocols } = socketUrlAndProtocols(dataStreamPath);
      const rfb = new RFB(element.current, url, { wsProtocols: protocols });
      const disconnect = () => rfb.disconnect();
      signal.addEventListener("abort", disconnect);
      rfb.scaleViewport = true;
      rfb.background = "transparent";
      rfb.addEventListener("connect", () => {
        setScreen(rfb);
        onOpen();
        rfb.focus();
      });
      rfb.addEventListener("disconnect", () => {
        signal.removeEventListener("abort", disconnect);
        control.close();
        setScreen(undefined);
        onEnd(operation);
      });
    },
    [name, project],
  );
  const disabledReason = !screen && "The screen is not connected";
  // The arguments of the `basalt` command that opens the same console.
  const command = ["console", name, "--type=vnc"];
  return (
    <Viewer {...{ instance, command }} view="screen" session={useSession(connect)} ref={element}>
      <Button icon={Keyboard} disabled={disabledReason} onPress={() => setIsTypeDialogOpen(true)}>
        Type text
      </Button>
      <Button disabled={disabledReason} onPress={() => screen?.sendCtrlAltDel()}>
        Ctrl-Alt-Del
      </Button>
      {isTypeDialogOpen && screen && (
        <TypeDialog onType={(text) => typeText(screen, text)} onClose={() => setIsTypeDialogOpen(false)} />
      )}
    </Viewer>
  );
}
