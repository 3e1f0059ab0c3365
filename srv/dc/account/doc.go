// Package account holds what dcctl, /dc/auth and the leader of meta exchange about users: their records and public
// keys, their sessions, and the signed statement by which they log in. It does no I/O.
package account
