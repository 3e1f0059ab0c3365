// Package authfs serves /dc/auth: the mode, users, groups, the policy, sessions, and the files by which users log in
// and ask what the policy decides. docs/man/dc-auth.md describes them.
//
// Its files and directories have modes that let everybody pass the kernel's check, because an administrator need not be
// root. The policy decides instead: here at open, and on the leader of meta for each change.
//
// A handle's lock is held across its calls to the leader. There is no other lock.
package authfs
