# shellcheck shell=bash
needs oidc
allow incus
PROVIDER=https://$SERVERS:9443
export SSL_CERT_FILE=$CONFIGURATION/ca.pem
replace https://id.example.org/realms/main "$PROVIDER"
page 'basalt config set oidc.issuer'
basalt config set oidc.audience=urn:basalt

# Does what Alice does in a browser, once the client shows a code.
confirm_code() {
    local code secret form
    local browser=(curl -fsSL -b cookies -c cookies)
    until code=$(grep -soP 'Code: \K[-A-Z]+' "$TMPDIR/terminal"); do sleep 0.1; done
    secret=$("${browser[@]}" "$PROVIDER/device" | grep -oP 'name="xsrf" value="\K[^"]+')
    form=$("${browser[@]}" -o /dev/null -w '%{url_effective}' -d "xsrf=$secret&user_code=$code&confirm=yes" "$PROVIDER/device")
    "${browser[@]}" -d login=alice "$form"
}
confirm_code >browser.log 2>&1 &
page 'incus remote add' typing 'ok (y/n' 'y\n'
basalt auth group create operators --role viewer
page 'basalt config set oidc.groups.claim'
incus list prod:
