# shellcheck shell=bash
basalt network create mesh
page 'basalt config set core.dns_address'
