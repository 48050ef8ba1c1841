"""``features``, ``member_facts``, ``member_limits``, ``member_vocabularies``, ``quarantine``, ``rivals``, ``standbys``"""
