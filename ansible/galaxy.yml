---
namespace: basalt
name: cluster
version: 0.2.0
description: Sets up and upgrades clusters of the Basalt hypervisor on Debian
readme: README.md
authors: [The Basalt developers]
license: [Apache-2.0]
tags: [infrastructure, linux]
