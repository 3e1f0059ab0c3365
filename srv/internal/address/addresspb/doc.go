// Package addresspb has the messages and services of package address.
package addresspb
