// Package backup takes backups of real daemons under load, restores them with `dcd restore`, and checks the result.
//
// It restores a plain and an encrypted backup, lets two nodes join and loses the first. DC_LONG=1 adds three backups.
package backup
