// Package backup takes backups of real daemons under load, restores them with `dcd restore`, and checks the result.
//
// With DC_LONG=1 it restores several backups, one of them encrypted, lets two nodes join and loses the first.
package backup
