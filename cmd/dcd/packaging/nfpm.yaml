# The deb and the rpm. The script `package` runs nfpm in a directory that `install` has filled.
name: missingos
arch: ${ARCH}
version: ${VERSION}
section: admin
priority: optional
maintainer: ${MAINTAINER}
license: Apache-2.0
description: |-
  cluster that works as one computer, mounted at /dc
  Missing OS makes a set of Linux machines work as one computer. Every machine
  runs the daemon dcd, which mounts the same tree at /dc. In it are a
  filesystem, tables, queues, locks and a job scheduler, all replicated with
  Raft and used with ordinary file I/O.
recommends: [fuse3, e2fsprogs]
suggests: [runc]
scripts:
  postinstall: packaging/postinstall
  preremove: packaging/preremove
  postremove: packaging/postremove
contents:
  - {src: root/usr, dst: /usr, type: tree}
  - {src: root/etc/default/dcd, dst: /etc/default/dcd, type: config|noreplace}
  - {src: packaging/needrestart.conf, dst: /etc/needrestart/conf.d/dcd.conf, type: config, packager: deb}
  - {src: copyright, dst: /usr/share/doc/missingos/copyright, packager: deb}
  - {src: changelog.gz, dst: /usr/share/doc/missingos/changelog.gz, packager: deb}
  - {src: packaging/lintian-overrides, dst: /usr/share/lintian/overrides/missingos, packager: deb}
  - {src: LICENSE, dst: /usr/share/licenses/missingos/LICENSE, packager: rpm, type: license}
