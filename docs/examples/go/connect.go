package main

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"flag"
	"fmt"
	"os"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"
	"github.com/twmb/franz-go/pkg/sr"
)

var (
	brokers     = flag.String("brokers", "localhost:9094", "the SASL_SSL listeners of some brokers, separated by commas")
	registryURL = flag.String("registry", "https://localhost:8081", "the schema registry's URL")
	caFile      = flag.String("ca", "../kelda-security/ca.pem", "the certificate of the cluster's CA")
	user        = flag.String("user", "refunds", "the SCRAM user, whose password is in $REFUNDS_PASSWORD")
)

// connect returns clients of the brokers and of the registry. Both use the same CA and login.
func connect(options ...kgo.Opt) (*kgo.Client, *sr.Client, error) {
	password := os.Getenv("REFUNDS_PASSWORD")
	if password == "" {
		return nil, nil, errors.New("REFUNDS_PASSWORD is not set")
	}
	ca, err := os.ReadFile(*caFile)
	if err != nil {
		return nil, nil, err
	}
	trust := &tls.Config{RootCAs: x509.NewCertPool()}
	if !trust.RootCAs.AppendCertsFromPEM(ca) {
		return nil, nil, fmt.Errorf("%s has no certificate", *caFile)
	}

	registry, err := sr.NewClient(sr.URLs(*registryURL), sr.DialTLSConfig(trust.Clone()), sr.BasicAuth(*user, password))
	if err != nil {
		return nil, nil, err
	}
	client, err := kgo.NewClient(append(options,
		kgo.SeedBrokers(strings.Split(*brokers, ",")...),
		kgo.DialTLSConfig(trust),
		kgo.SASL(scram.Auth{User: *user, Pass: password}.AsSha512Mechanism()),
	)...)
	return client, registry, err
}
