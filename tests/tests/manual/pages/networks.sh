# shellcheck shell=bash
replace 'network create lab' 'network create lab ipv4.address=10.208.0.1/18'
page 'basalt network create lab'
page 'basalt config device set web eth0'
retry prints 10.208.0.20 basalt exec web -- ip address
