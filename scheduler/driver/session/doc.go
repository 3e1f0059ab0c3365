// Package session holds the messages of a session: a command in a task that gets its input while it runs, perhaps
// through a terminal. Encoded as JSON, they are the lines of /dc/jobs/JOB/tasks/TASK/session.
package session

// Window is how many inputs can be written ahead of those that were accepted, without blocking.
const Window = 8

// A Peer is the user's end of a session.
type Peer struct {
	// Input is never closed.
	Input <-chan *Input
	// Emit may block, and keep its argument. Its calls do not overlap. An error ends the session.
	Emit func(*Output) error
}
