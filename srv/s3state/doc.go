// Package s3state holds the files that dcctl and the S3 endpoint share: access keys and the certificate authority. They
// lie in a directory of /dc/data that only root can enter, and are used through the mount (docs/design/s3.md).
package s3state
