# shellcheck shell=bash
allow incus openssl
page 'basalt web'
page 'basalt web --tunnel' serves http://localhost:
page 'basalt auth group create admins'
# As the login page does with the invitation.
INVITATION=$(<"$TESTBED/previous-output")
curl -fsSk https://node1:8443/1.0/auth/logins -H 'Origin: https://node1:8443' \
    -d "{\"link\": \"${INVITATION##*#}\", \"password\": \"correct horse battery\"}"
replace 'end ID' "end $(basalt auth login list --all --format json | jq -r '.[0].id')"
page 'basalt auth login list'

basalt project create shop -c restricted=true
basalt auth group create deployers --role operator --project shop
page 'basalt auth token create'
TOKEN=$(<"$TESTBED/previous-output")
openssl s_client -connect node1:8443 </dev/null | openssl x509 -out server.crt
page 'curl --cacert' prints '"status":"Success"'
page 'basalt login https:' typing 'Trust it' 'yes\n' 'API token' "$TOKEN\n"
page 'basalt login prod' typing 'Password: ' 'correct horse battery\n'
page 'mkdir -p ~/.config/incus'
page 'incus remote add' typing 'ok (y/n' 'y\n'
sed -i '/^  prod:/,/public:/{s/public: true/public: false/; /auth_type:/d; s/^    addr: .*/&\n    auth_type: oidc/}' ~/.config/incus/config.yml
incus list prod: --project shop
