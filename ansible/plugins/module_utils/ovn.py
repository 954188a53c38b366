# Copyright The Basalt developers
# SPDX-License-Identifier: Apache-2.0

"""The two databases of OVN, where Debian has them."""

from __future__ import absolute_import, division, print_function

__metaclass__ = type

import os
from collections import namedtuple


class Database(namedtuple("Database", "short name cluster_port")):
    @property
    def file(self):
        return "/var/lib/ovn/ovn%s_db.db" % self.short

    @property
    def schema(self):
        return "/usr/share/ovn/ovn-%s.ovsschema" % self.short

    @property
    def control(self):
        return "/run/ovn/ovn%s_db.ctl" % self.short

    def remote(self, address):
        """Returns the name of its server at that address, in its cluster."""
        return ("ssl:[%s]:%d" if ":" in address else "ssl:%s:%d") % (address, self.cluster_port)

    def kind(self):
        """Returns "clustered", "standalone" or None, by the first word of the file: see ovsdb(5)."""
        if not os.path.exists(self.file):
            return None
        with open(self.file, "rb") as file:
            return "clustered" if file.read(13) == b"OVSDB CLUSTER" else "standalone"


DATABASES = (Database("nb", "OVN_Northbound", 6643), Database("sb", "OVN_Southbound", 6644))
