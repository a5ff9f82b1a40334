/* How Amazon's endpoint follows from a region and a bucket. These tests send no requests. */
#include "base/macros.h"
#include "offsite/storage/s3.h"
#include "suite.h"

/* The domains are those of the partitions in botocore's data/partitions.json. */
TEST(endpoint_is_in_domain_of_region)
{
    static const struct {
        const char *region, *url;
    } rows[] = {
        {"eu-central-1", "https://bucket.s3.eu-central-1.amazonaws.com"},
        {"us-gov-west-1", "https://bucket.s3.us-gov-west-1.amazonaws.com"},
        {"cn-north-1", "https://bucket.s3.cn-north-1.amazonaws.com.cn"},
        {"cn-northwest-1", "https://bucket.s3.cn-northwest-1.amazonaws.com.cn"},
        {"eusc-de-east-1", "https://bucket.s3.eusc-de-east-1.amazonaws.eu"},
        {"us-iso-east-1", "https://bucket.s3.us-iso-east-1.c2s.ic.gov"},
        {"us-isob-east-1", "https://bucket.s3.us-isob-east-1.sc2s.sgov.gov"},
        {"eu-isoe-west-1", "https://bucket.s3.eu-isoe-west-1.cloud.adc-e.uk"},
        {"us-isof-south-1", "https://bucket.s3.us-isof-south-1.csp.hci.ic.gov"},
    };
    for (size_t i = 0; i < ARRAY_COUNT(rows); i++) {
        char url[S3_ENDPOINT_BYTES];

        const bool is_in_host = s3_amazon_endpoint("bucket/Any.prefix", rows[i].region, url);

        ck_assert_str_eq(url, rows[i].url);
        ck_assert(is_in_host);
    }
}

TEST(bucket_that_is_no_host_label_goes_in_path)
{
    static const struct {
        const char *place, *region, *url;
    } rows[] = {
        {"with.dot/shop", "cn-north-1", "https://s3.cn-north-1.amazonaws.com.cn"},
        {"with.dot", "eusc-de-east-1", "https://s3.eusc-de-east-1.amazonaws.eu"},
        {"Old_Name", "us-east-1", "https://s3.us-east-1.amazonaws.com"},
    };
    for (size_t i = 0; i < ARRAY_COUNT(rows); i++) {
        char url[S3_ENDPOINT_BYTES];

        const bool is_in_host = s3_amazon_endpoint(rows[i].place, rows[i].region, url);

        ck_assert_str_eq(url, rows[i].url);
        ck_assert(!is_in_host);
    }
}
