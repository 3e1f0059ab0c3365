// Package libraries tests the undocumented behaviour of hashicorp/raft and go-fuse that our code relies on. Each test
// runs the bare library, without any code of ours, and names the file that needs the behaviour. A failure after an
// upgrade means that this file must be reviewed before the test is changed.
package libraries
