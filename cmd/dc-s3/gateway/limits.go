package gateway

import "time"

// Umask is the umask that the process must have.
const Umask = 0o022

// Those that a client can reach are listed in docs/man/dc-s3.md.
const (
	maxConnections   = 1024
	maxRequests      = 256 // each has a thread
	maxKeyBytes      = 1024
	maxPutBytes      = 5 << 30
	maxDocumentBytes = 4 << 20  // of a request's XML
	maxPolicyBytes   = 20 << 10 // as on S3
	maxPartChecksums = 400      // more might not fit into an attribute
	hashedBytes      = 32 << 20 // by default, no request waits for the MD5 of a larger file
	maxVerifications = 256      // large objects that are being hashed in the background, or wait for that
	verifiedAtOnce   = 2

	idleTimeout   = time.Minute      // for each read or write of a connection
	lockTimeout   = 30 * time.Second // longer than the locks of a dead node last
	pageTimeout   = 10 * time.Second // a page of a listing ends after this
	hashTimeout   = 40 * time.Second // with pageTimeout, less than clients wait for an answer
	joinTimeout   = time.Hour        // for an earlier request to complete the same upload
	progressEvery = 2 * time.Second  // the longest silence in a slow reply; pyarrow gives up after 3 s
	keyLifetime   = time.Second      // of a key and its user in memory

	createFileLifetime = time.Second      // for which an open .dc/create is used
	publicReportEvery  = 10 * time.Minute // the log has at most one line in this time for each public bucket
)
