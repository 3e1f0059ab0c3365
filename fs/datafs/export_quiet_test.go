package datafs

import "missingos/fs/datafs/internal/pagecache"

// EndQuietRest lets the connection give quiet handles again, although a change has just waited for one.
func (f *FS) EndQuietRest() { f.pages.quiet.scans.Mispredicted(-pagecache.ScanRest) }

// StartDropper starts the thread that drops a task's pages, which otherwise the first drop does.
func (f *FS) StartDropper() { f.startDropper() }
