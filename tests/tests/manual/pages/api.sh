# shellcheck shell=bash
create web
page 'curl -s --unix-socket' prints '"metadata":["/1.0/instances/web"]'
page 'basalt query'
prints front basalt config get web user.role
page 'curl -s --unix-socket'
jq -e '.paths["/1.0/instances"].get["x-need"] == "view"' openapi.json
page 'operation='
page 'basalt query "' prints '"status_code": 200'
prints RUNNING basalt list
