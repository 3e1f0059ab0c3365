package file

const (
	// MaxRollbackChanges bounds the names that a rollback changes one by one.
	MaxRollbackChanges = 1 << 22
	// UndoSnapshotPrefix begins the name of the snapshot that a rollback takes first.
	UndoSnapshotPrefix = "before-rollback-"
	// RollbackProgress is the format of the line that a directory's ctl file has during a rollback.
	RollbackProgress = "# rolling back: %d names compared, %d of %d changes made\n"
)
