// The security settings in the directory COMPAT_SECURITY, as the clients take them.
package main

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"os"

	"github.com/IBM/sarama"
	"github.com/segmentio/kafka-go"
	segmentioSASL "github.com/segmentio/kafka-go/sasl"
	segmentioPlain "github.com/segmentio/kafka-go/sasl/plain"
	segmentioScram "github.com/segmentio/kafka-go/sasl/scram"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	franzScram "github.com/twmb/franz-go/pkg/sasl/scram"
	"github.com/xdg-go/scram"
)

type securitySettings struct {
	CA, Identity, Mechanism, User, Password, Token, Keytab, Realm string
}

var security = readSecurity()

func readSecurity() (settings securitySettings) {
	if directory := os.Getenv("COMPAT_SECURITY"); directory != "" {
		check(json.Unmarshal(must(os.ReadFile(directory+"/settings.json")), &settings))
	}
	return settings
}

// tlsConfig is nil without TLS.
func tlsConfig() *tls.Config {
	if security.CA == "" {
		return nil
	}
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(must(os.ReadFile(security.CA)))
	if security.Identity != "" {
		config.Certificates = []tls.Certificate{must(tls.LoadX509KeyPair(security.Identity, security.Identity))}
	}
	return config
}

func franzSecurity() (options []kgo.Opt) {
	if config := tlsConfig(); config != nil {
		options = append(options, kgo.DialTLSConfig(config))
	}
	login := franzScram.Auth{User: security.User, Pass: security.Password}
	switch security.Mechanism {
	case "PLAIN":
		options = append(options, kgo.SASL(plain.Auth{User: security.User, Pass: security.Password}.AsMechanism()))
	case "SCRAM-SHA-256":
		options = append(options, kgo.SASL(login.AsSha256Mechanism()))
	case "SCRAM-SHA-512":
		options = append(options, kgo.SASL(login.AsSha512Mechanism()))
	case "OAUTHBEARER":
		options = append(options, kgo.SASL(oauth.Auth{Token: security.Token}.AsMechanism()))
	}
	return options
}

// sarama leaves the SCRAM exchange and the token to the application.
type saramaScram struct {
	*scram.ClientConversation
}

func (s *saramaScram) Begin(user, password, authorizationID string) error {
	hash := scram.SHA256
	if security.Mechanism == "SCRAM-SHA-512" {
		hash = scram.SHA512
	}
	s.ClientConversation = must(hash.NewClient(user, password, authorizationID)).NewConversation()
	return nil
}

type saramaToken struct{}

func (saramaToken) Token() (*sarama.AccessToken, error) {
	return &sarama.AccessToken{Token: security.Token}, nil
}

func secureSarama(config *sarama.Config) {
	config.Net.TLS.Enable, config.Net.TLS.Config = security.CA != "", tlsConfig()
	if security.Mechanism == "" {
		return
	}
	login := &config.Net.SASL
	login.Enable, login.Mechanism = true, sarama.SASLMechanism(security.Mechanism)
	login.User, login.Password = security.User, security.Password
	login.SCRAMClientGeneratorFunc = func() sarama.SCRAMClient { return &saramaScram{} }
	login.TokenProvider = saramaToken{}
	login.GSSAPI = sarama.GSSAPIConfig{
		AuthType: sarama.KRB5_KEYTAB_AUTH, KeyTabPath: security.Keytab, KerberosConfigPath: os.Getenv("KRB5_CONFIG"),
		ServiceName: "kafka", Username: security.User, Realm: security.Realm, DisablePAFXFAST: true,
	}
}

func segmentioMechanism() segmentioSASL.Mechanism {
	switch security.Mechanism {
	case "PLAIN":
		return segmentioPlain.Mechanism{Username: security.User, Password: security.Password}
	case "SCRAM-SHA-256":
		return must(segmentioScram.Mechanism(segmentioScram.SHA256, security.User, security.Password))
	case "SCRAM-SHA-512":
		return must(segmentioScram.Mechanism(segmentioScram.SHA512, security.User, security.Password))
	}
	return nil
}

var segmentioTransport = &kafka.Transport{TLS: tlsConfig(), SASL: segmentioMechanism()}
var segmentioDialer = &kafka.Dialer{Timeout: patience, TLS: tlsConfig(), SASLMechanism: segmentioMechanism()}
