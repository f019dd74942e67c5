// Package s3blob stores the large arguments and results of an application in Amazon S3 or a compatible service:
//
//	shop.Blobs, err = s3blob.Open(ctx, "s3://bucket/shop")
//
// It is a module of its own, so that only the programs that import it depend on the AWS SDK.
package s3blob

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"io/fs"
	"regexp"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"

	"github.com/waybill-mq/waybill/pkg/blob"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

var locationPattern = regexp.MustCompile(`^s3://([\w.-]+)(/.*)?$`)

// Open returns the store at a location of the form s3://BUCKET/PREFIX, where the prefix is optional. It does not contact
// the bucket. It returns INVALID_ARGS if the location or the AWS configuration is invalid.
//
// Settings and credentials come from the AWS_* variables, the shared files or the machine's role, and each configure
// function can change them. The default region is us-east-1. With AWS_ENDPOINT_URL, requests use path-style addressing.
//
// The credentials need s3:GetObject, s3:PutObject and s3:ListBucket. Without the last one, S3 reports a missing object as
// a refusal, which counts as an outage.
func Open(ctx context.Context, location string, configure ...func(*s3.Options)) (blob.Store, error) {
	parts := locationPattern.FindStringSubmatch(location)
	if parts == nil {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "invalid location of the blob store: use s3://BUCKET/PREFIX, and set AWS_ENDPOINT_URL for another service")
	}
	settings, err := config.LoadDefaultConfig(ctx)
	if err != nil {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "failed to load the AWS configuration for %q: %v", location, err)
	}
	bucket, prefix := parts[1], strings.Trim(parts[2], "/")
	if prefix != "" {
		prefix += "/"
	}
	client := s3.NewFromConfig(settings, append([]func(*s3.Options){setDefaults}, configure...)...)
	return &store{client: client, bucket: bucket, prefix: prefix}, nil
}

func setDefaults(o *s3.Options) {
	o.Region = cmp.Or(o.Region, "us-east-1")
	o.DisableLogOutputChecksumValidationSkipped = true // Waybill verifies each object itself
	if o.BaseEndpoint != nil {
		o.UsePathStyle = true
		o.RequestChecksumCalculation = aws.RequestChecksumCalculationWhenRequired // some services lack trailing checksums
	}
}

type store struct {
	client         *s3.Client
	bucket, prefix string
}

// Put implements blob.Store.
func (s *store) Put(ctx context.Context, name string, data []byte) error {
	_, err := s.client.PutObject(ctx, &s3.PutObjectInput{Bucket: &s.bucket, Key: new(s.prefix + name), Body: bytes.NewReader(data)})
	return err
}

// Get implements blob.Store.
func (s *store) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	object, err := s.client.GetObject(ctx, &s3.GetObjectInput{Bucket: &s.bucket, Key: new(s.prefix + name)})
	if _, isMissing := errors.AsType[*types.NoSuchKey](err); isMissing {
		return nil, fs.ErrNotExist
	}
	if err != nil {
		return nil, errors.New(err.Error()) // err wraps fs.ErrNotExist if a file with credentials is missing
	}
	return object.Body, nil
}
