# shellcheck shell=bash
page 'basalt web'
