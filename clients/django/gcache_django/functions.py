"""Generated from crates/sql/src/matching/functions.txt by clients/generate.py. Do not edit."""

NAMES = """
    abs acos all and any array array_agg array_append array_cat array_length array_position array_remove
    array_to_json array_to_string as ascii asin atan atan2 avg between bit bool_and bool_or both bpchar btrim by
    cardinality case cast ceil ceiling char char_length character character_length chr coalesce concat concat_ws
    conflict cos count cube cume_dist date date_add date_bin date_part date_subtract date_trunc daterange decimal
    decode degrees dense_rank distinct div else encode escape every except exists exp extract filter first_value
    float floor for format from generate_series greatest group grouping having ilike in initcap int4range int8range
    intersect interval isempty join json_agg json_array_length json_build_array json_build_object json_extract_path
    json_extract_path_text json_object_agg json_to_tsvector json_typeof jsonb_agg jsonb_array_elements
    jsonb_array_elements_text jsonb_array_length jsonb_build_array jsonb_build_object jsonb_extract_path
    jsonb_extract_path_text jsonb_object_agg jsonb_path_exists jsonb_path_query jsonb_path_query_first
    jsonb_strip_nulls jsonb_to_tsvector jsonb_typeof lag last_value lateral lead leading least left length like
    like_escape limit ln log log10 lower lpad ltrim make_date make_interval make_timestamptz materialized max md5
    min mod mode not now nth_value ntile nullif num_nonnulls num_nulls numeric numrange octet_length offset on or
    over overlaps overlay percent_rank percentile_cont percentile_disc phraseto_tsquery pi placing plainto_tsquery
    position power quote_literal quote_nullable radians random rank regexp_match regexp_replace replace returning
    reverse right rollup round row row_number row_to_json rpad rtrim select set sets setweight sha256 sign
    similar_to_escape sin some split_part sqrt starts_with statement_timestamp stddev stddev_pop stddev_samp
    string_agg string_to_array strpos substr substring sum symmetric tan then time timestamp timestamptz timetz
    timezone to to_char to_date to_json to_jsonb to_number to_timestamp to_tsquery to_tsvector trailing translate
    trim trunc ts_headline ts_rank ts_rank_cd tsrange tstzrange union unnest upper using values var_pop var_samp
    varbit varchar variance varying websearch_to_tsquery when where width_bucket zone
"""
HARMLESS = frozenset(NAMES.split())
