// Displays the key and the recovery codes of a new second factor (TOTP).
import { encode } from "uqr";
import type { Schema } from "../../api";
import { Copyable } from "../../ui";
import "./login.css";

export function TotpKey({ totp }: { totp: Schema<"TotpSecret"> }) {
  const { data, size } = encode(totp.uri, { border: 4 });
  // An SVG path with one unit square for each dark cell of the QR code.
  const qrPath = data.flatMap((row, y) => row.map((isDark, x) => (isDark ? `M${x} ${y}h1v1h-1z` : ""))).join("");
  return (
    <>
      <p>Scan this code with an authenticator app, or enter the key there.</p>
      <svg className="qr-code" viewBox={`0 0 ${size} ${size}`} role="img" aria-label="QR code of the key">
        <path d={qrPath} />
      </svg>
      <Copyable text={totp.secret} label="key" />
    </>
  );
}

export function RecoveryCodes({ codes }: { codes: string[] }) {
  return (
    <div className="stack recovery-codes">
      <p>
        Keep these recovery codes in a safe place. Each replaces the authenticator app once. They are not shown again.
      </p>
      <Copyable text={codes.join("\n")} label="recovery codes" />
    </div>
  );
}
