// Package files is `dc-ssh sftp`: a server of SFTP version 3 (draft-ietf-secsh-filexfer-02) on standard input and
// output. It runs as the user in the session's sandbox, so it checks no permissions itself.
//
// Requests run one at a time, in order. The exception is a read that may block, as of a job's wait: it moves to its
// file's queue, and only the later requests for that file wait for it.
//
// The server of github.com/pkg/sftp answers requests about paths (library.go), except those in paths.go. It is not
// given open files (file.go), because it runs writes out of order, ignores O_APPEND, has no fsync, holds back all
// replies behind a blocked read, and closes the files of a client that is gone, which would commit half an upload.
//
// Lock order: queue.mu, then server.mu.
package files
