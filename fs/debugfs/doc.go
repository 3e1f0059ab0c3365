// Package debugfs is /dc/debug: a directory for each job, which only the job's owner can enter. The nodes that run the
// tasks check each request again (srv/debug). See docs/man/dc-debug.md.
package debugfs
