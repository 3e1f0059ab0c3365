// Package backupjob lets jobs make backups. It decides which tasks may use the admin socket for that, and keeps the
// cluster's schedule of backups as a cron job that belongs to no person. See docs/design/backup.md.
//
// It has no state besides that job, and writes no backup: the job's task is dcctl.
package backupjob
