# shellcheck shell=bash
allow openssl
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-384 -nodes -subj /CN=cloud.example.org \
    -addext subjectAltName=DNS:cloud.example.org -keyout privkey.pem -out fullchain.pem
page 'basalt config set core.web_address'
page 'basalt cluster update-web-certificate'
# The member would otherwise order from a public authority. The part `acme` has one that answers.
basalt config set "acme.ca_url=https://$SERVERS:14000/dir"
page 'basalt config set acme.domain'
