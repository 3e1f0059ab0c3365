// Package policy parses /dc/auth/policy and decides what a principal may do with a path below /dc. It is pure.
//
// Paths have no leading slash: "kv/users/ada", and "" for /dc itself. Reading, writing and executing are allowed unless
// a rule denies them. Among the rules for a user, the longest path decides. On equal paths a rule that names the user
// or one of its groups beats one for group:all, and otherwise deny wins. The rules for a job are judged by themselves,
// and can only take away from what its owner may do.
//
// The package knows nothing of the modes of files, and does not check that a login still holds.
package policy
