export function Logo() {
  const hexagonPath = "l5 2.9v5.7l-5 2.9-5-2.9v-5.7z";
  return (
    <span className="logo">
      <svg viewBox="0 0 24 24" aria-hidden="true">
        <path d={`M12 1${hexagonPath}`} />
        <path d={`M6.2 11${hexagonPath}`} opacity="0.7" />
        <path d={`M17.8 11${hexagonPath}`} opacity="0.45" />
      </svg>
      <span>Basalt</span>
    </span>
  );
}
